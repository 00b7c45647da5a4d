use std::io::{ErrorKind, Read as _};

use super::*;

fn sh(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]);
    command
}

/// A shell whose child would outlive it. Both hold stdout, so its end proves that both have exited.
const WITH_CHILD: &str = "sleep 1000 & echo started >&2; wait";

#[test]
fn a_failure_names_the_program_and_its_last_words() {
    let failure = |command: &mut Command| Run::new(command, SHORT).stdout_text().unwrap_err();
    let noisy = failure(&mut sh("seq 500000 >&2; echo no space >&2; exit 3"));
    assert_eq!(noisy.to_string(), "sh failed with exit status: 3: no space");
    assert_eq!(failure(&mut sh("kill -9 $$")).to_string(), "sh failed with signal: 9 (SIGKILL)");
    let missing = failure(&mut Command::new("/no/such-program"));
    assert!(missing.kind() == ErrorKind::NotFound && missing.to_string().starts_with("cannot start such-program: "));
}

#[test]
fn large_input_and_output_pass_unchanged() {
    let input: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
    assert!(Run::new(&mut Command::new("cat"), SHORT).input(&input).output().unwrap().stdout == input);
}

#[test]
fn output_is_bounded() {
    let error = Run::new(&mut Command::new("yes"), SHORT).max_stdout(1_000).output().unwrap_err();
    assert_eq!((error.kind(), error.to_string().as_str()), (ErrorKind::FileTooLarge, "yes wrote more than 1000 bytes"));
    let mut lines = Vec::new();
    let running =
        Run::new(&mut sh("echo a; head -c 100000 /dev/zero >&2; echo; printf b"), SHORT).merge_output().start();
    let output = running.unwrap().follow(|line| lines.push(line.len()), || Ok(())).unwrap();
    assert_eq!((lines, output.stderr.len()), (vec![1, 65_536, 34_464, 1], 65_536));
}

#[test]
fn a_timeout_kills_all_that_the_program_has_started() {
    for (is_foreground, script) in
        [(false, WITH_CHILD), (true, WITH_CHILD), (true, &format!("trap '' TERM; {WITH_CHILD}"))]
    {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut command = sh(script);
        let run = Run::new(&mut command, Duration::from_millis(500)).stdout(writer);
        let error = if is_foreground { run.foreground() } else { run }.output().unwrap_err();
        assert_eq!((error.kind(), error.to_string().as_str()), (ErrorKind::TimedOut, "sh timed out after 0.5 s"));
        reader.read_to_end(&mut Vec::new()).unwrap();
    }
}

#[test]
fn a_foreground_program_may_clean_up_when_it_is_stopped() {
    let lines = std::cell::RefCell::new(Vec::new());
    let running =
        Run::new(&mut sh(&format!("trap 'echo bye >&2; exit' TERM; {WITH_CHILD}")), SHORT).foreground().start();
    let may_go_on = || if lines.borrow().is_empty() { Ok(()) } else { Err(io::Error::other("cancelled")) };
    let error = running.unwrap().follow(|line| lines.borrow_mut().push(line), may_go_on).unwrap_err();
    assert_eq!((error.to_string(), lines.take()), ("cancelled".into(), vec!["started".into(), "bye".to_owned()]));
}

#[test]
fn a_daemon_neither_delays_the_result_nor_is_killed() {
    let (input, mut wake) = io::pipe().unwrap();
    let (mut reader, writer) = io::pipe().unwrap();
    Run::new(&mut sh("exec 3<&0; head -n1 <&3 &"), SHORT).stdin(input).stdout(writer).stdout_text().unwrap();
    wake.write_all(b"alive\n").unwrap();
    assert_eq!(io::read_to_string(&mut reader).unwrap(), "alive\n");
}

#[tokio::test]
async fn a_dropped_future_kills_the_group_unless_it_may_survive() {
    assert_eq!(Run::new(&mut sh("cat"), SHORT).input(b"a").stdout_text_async().await.unwrap(), "a");
    for (survives, expected) in [(false, ""), (true, "alive\n")] {
        let (input, mut wake) = io::pipe().unwrap();
        let (reader, writer) = io::pipe().unwrap();
        let mut command = sh("head -n1; true");
        let run = Run::new(&mut command, SHORT).stdin(input).stdout(writer);
        let run = if survives { run.survive_drop() } else { run };
        tokio::time::timeout(Duration::from_millis(100), run.output_async()).await.unwrap_err();
        let _ = wake.write_all(b"alive\n");
        assert_eq!(io::read_to_string(reader).unwrap(), expected);
    }
}
