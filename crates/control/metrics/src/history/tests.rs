use proptest::prelude::*;

use super::*;

/// The midnight at which the tests begin.
const START: u32 = 20_000 * DAY;

fn open(directory: &tempfile::TempDir, name: &str) -> History {
    History::open(&directory.path().join(name)).unwrap()
}

fn record(history: &History, time: Interval, value: f32) {
    let values = ["cpu", "requests_total", "start_max"].map(|name| (name.to_owned(), value));
    history.record(time, [("web".to_owned(), Points::one(time, values))]).unwrap();
}

fn copy(from: &History, to: &History) {
    for (key, times) in from.blocks(false).unwrap() {
        if to.lacks(key, &times).unwrap() {
            let page = from.page(key, "").unwrap().into_iter();
            to.add(key, page.map(|(subject, chunk)| (subject, Points::decode(&chunk).unwrap())), &times).unwrap();
        }
    }
}

#[test]
fn points_get_coarser_with_age_and_go_after_thirty_days() {
    let directory = tempfile::tempdir().unwrap();
    let history = open(&directory, "a");
    let end = START + 40 * DAY;
    // Two points every twelve hours, and then in each half hour.
    for start in (START..end - 2 * DAY).step_by(43_200).chain((end - 2 * DAY..end).step_by(1_800)) {
        record(&history, (start, 600), 1.0);
        record(&history, (start + 600, 1_200), 4.0);
        history.compact(start).unwrap();
    }
    drop(history);
    let history = open(&directory, "a");
    let day = history.read("web", DAY, end).unwrap();
    assert_eq!((day.times.len(), day.over_last("requests_total", DAY)), (96, Some(240.0)));
    let all = history.read("web", 99 * DAY, end).unwrap();
    assert_eq!(all.times[0], (end - 31 * DAY, HALF_HOUR));
    assert_eq!(["cpu", "requests_total", "start_max"].map(|name| all.columns[name][0]), [3.0, 5.0, 4.0]);
    assert_eq!(history.blocks(false).unwrap().len(), 2 + 49 + 31);
}

#[test]
fn a_clock_in_the_future_removes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let history = open(&directory, "a");
    for time in [START, START + 4_000 * DAY, START + 4_001 * DAY, START + 10] {
        record(&history, (time, 10), 1.0);
        history.compact(time).unwrap();
    }
    assert_eq!(history.read("web", DAY, START + 20).unwrap().times, [(START, 10), (START + 10, 10)]);
}

#[test]
fn a_file_of_something_else_is_damage() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("a"), [7; 9_000]).unwrap();
    assert!(History::open(&directory.path().join("a")).unwrap_err().is_corruption());
    let _first = open(&directory, "b");
    assert!(!History::open(&directory.path().join("b")).unwrap_err().is_corruption());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    /// Whichever server is the leader, and whenever they compact and copy, all end up with each point once.
    #[test]
    fn servers_end_up_with_the_same_history(steps in prop::collection::vec((0..3_usize, 0..3_usize, 0..3_usize, 1..9_u8), 1..16)) {
        let directory = tempfile::tempdir().unwrap();
        let servers = ["a", "b", "c"].map(|name| open(&directory, name));
        let mut now = START;
        for (leader, from, to, value) in &steps {
            record(&servers[*leader], (now, 600), f32::from(*value));
            now += 600;
            servers[*from].compact(now).unwrap();
            copy(&servers[*from], &servers[*to]);
        }
        for (from, to) in [(0, 1), (1, 2), (2, 0), (0, 1)] {
            copy(&servers[from], &servers[to]);
        }
        let sum: f64 = steps.iter().map(|step| f64::from(step.3)).sum();
        for (server, other) in servers.iter().zip(servers.iter().cycle().skip(1)) {
            server.compact(now).unwrap();
            prop_assert_eq!(server.read("web", DAY, now).unwrap().times.len(), steps.len());
            for seconds in [DAY, 30 * DAY] {
                prop_assert_eq!(server.read("web", seconds, now).unwrap().over_last("requests_total", seconds), Some(sum));
            }
            other.compact(now).unwrap();
            for (key, times) in server.blocks(false).unwrap() {
                prop_assert!(!other.lacks(key, &times).unwrap());
            }
        }
    }
}

proptest! {
    #[test]
    fn no_damaged_chunk_panics(rows in 1..4_u32, at in 0..80_usize, byte: u8, length in 0..200_usize) {
        let parts: Vec<Points> = (0..rows).map(|row| Points::one((row, 1), [("a".into(), 1.5), ("b".into(), 2.0)])).collect();
        let points = Points::union(&parts);
        let mut chunk = points.encode().unwrap();
        prop_assert_eq!(Points::decode(&chunk), Some(points));
        let at = at % chunk.len();
        chunk[at] = byte;
        chunk.truncate(length);
        Points::decode(&chunk).map(|points| Points::union(&[points]).downsample(60));
    }
}
