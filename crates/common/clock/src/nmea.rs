//! Parses the time from a GNSS receiver's NMEA 0183 RMC sentences.

use std::time::Duration;

use nmea::sentences::rmc::{RmcData, RmcStatusOfFix};
use nmea::{ParseResult, parse_bytes};

/// The longest sentence that is read. The standard allows 82 bytes, and precise receivers send a few more.
const MAX_SENTENCE_LENGTH: usize = 120;
/// The period of the week number that GPS transmits, in microseconds: 1,024 weeks.
const WEEK_ROLLOVER: i64 = 1_024 * 7 * 86_400 * 1_000_000;
/// The pivot for GPS week rollover: 2026-01-01, in microseconds since the Unix epoch. Dates are correct until August 2045, so releases
/// should advance it.
const PIVOT: i64 = 1_767_225_600 * 1_000_000;
/// The number of consecutive sentences that must agree before the last one is used, and their tolerance.
const MIN_CONSISTENT: u8 = 3;
const TOLERANCE: u64 = 500_000;

/// A parsed RMC sentence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sentence {
    /// The receiver's time was this many microseconds ahead of the machine's clock when the sentence arrived.
    Offset(i64),
    /// The receiver has no satellite fix, so its time is unreliable.
    NoFix,
    /// The time is not consistent with the previous sentences.
    Unconfirmed,
}

/// An incremental parser for NMEA sentences.
#[derive(Debug, Default)]
pub(crate) struct SentenceReader {
    /// The sentence so far; empty between sentences.
    line: Vec<u8>,
    /// The last offset, and the number of consecutive sentences that agree with it.
    run: (i64, u8),
    /// The receiver's last time, in microseconds since the Unix epoch.
    time: i64,
}

impl SentenceReader {
    /// Parses bytes that arrived at the Unix time `now`. Returns the last complete RMC sentence.
    pub(crate) fn feed(&mut self, bytes: &[u8], now: Duration) -> Option<Sentence> {
        let mut last = None;
        for &byte in bytes {
            match byte {
                // This also discards a truncated sentence.
                b'$' => self.line = vec![byte],
                b'\r' | b'\n' => {
                    // The library also refuses the 60th second of a minute, which the machine's clock does not have.
                    if let Ok(ParseResult::RMC(fix)) = parse_bytes(&self.line) {
                        last = Some(fix);
                    }
                    self.line.clear();
                }
                _ if (1..MAX_SENTENCE_LENGTH).contains(&self.line.len()) && byte.is_ascii() => self.line.push(byte),
                _ => self.line.clear(),
            }
        }
        last.map(|fix| self.evaluate(&fix, now))
    }

    fn evaluate(&mut self, fix: &RmcData, now: Duration) -> Sentence {
        let has_fix = fix.status_of_fix != RmcStatusOfFix::Invalid && fix.faa_mode.is_none_or(is_from_satellites);
        let Some((date, time)) = fix.fix_date.zip(fix.fix_time) else {
            self.run.1 = 0;
            return Sentence::NoFix;
        };
        if !has_fix {
            self.run.1 = 0;
            return Sentence::NoFix;
        }
        // GPS week number rollover: a receiver guesses the 1,024-week era from its firmware date.
        let time = PIVOT + (date.and_time(time).and_utc().timestamp_micros() - PIVOT).rem_euclid(WEEK_ROLLOVER);
        // At ten sentences in a second, the offsets of a frozen receiver would agree with each other.
        if std::mem::replace(&mut self.time, time) == time {
            return Sentence::Unconfirmed;
        }
        let offset = time.saturating_sub(now.as_micros().try_into().unwrap_or(i64::MAX));
        let agrees = offset.abs_diff(self.run.0) < TOLERANCE;
        self.run = (offset, if agrees { self.run.1.saturating_add(1) } else { 1 });
        if self.run.1 >= MIN_CONSISTENT { Sentence::Offset(offset) } else { Sentence::Unconfirmed }
    }
}

fn is_from_satellites(mode: nmea::sentences::FaaMode) -> bool {
    use nmea::sentences::FaaMode::{DataNotValid, Estimated, Manual, Simulator};
    !matches!(mode, DataNotValid | Estimated | Manual | Simulator)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Sentence::{NoFix, Offset, Unconfirmed};
    use super::*;

    /// 2026-12-31 23:59:00.
    const MINUTE: u64 = 1_798_761_540;

    fn with_checksum(body: &str) -> String {
        format!("${body}*{:02X}\r\n", body.bytes().fold(0, |sum, byte| sum ^ byte))
    }

    fn rmc(second: u64, status: char, date: &str) -> String {
        with_checksum(&format!("GNRMC,2359{second:02}.00,{status},5230.000,N,01324.000,E,0.0,0.0,{date},,,A"))
    }

    /// Feeds each text a tenth of a second after its second.
    fn read<const N: usize>(texts: [(u64, String); N]) -> [Option<Sentence>; N] {
        let mut reader = SentenceReader::default();
        texts.map(|(second, text)| reader.feed(text.as_bytes(), Duration::from_millis((MINUTE + second) * 1_000 + 100)))
    }

    const GOOD: Option<Sentence> = Some(Offset(-100_000));

    #[test]
    fn a_jump_by_1024_weeks_changes_nothing() {
        let dates = [(1, "311226"), (2, "311226"), (3, "170507"), (4, "160846"), (5, "011087")];
        assert_eq!(read(dates.map(|(second, date)| (second, rmc(second, 'A', date))))[2..], [GOOD; 3]);
    }

    #[test]
    fn a_lost_fix_and_a_wrong_time_are_not_passed_on() {
        let sent =
            [(1, 1, 'A'), (2, 2, 'A'), (3, 3, 'A'), (4, 4, 'V'), (5, 5, 'A'), (6, 6, 'A'), (7, 9, 'A'), (8, 8, 'A')];
        let read = read(sent.map(|(second, said, status)| (second, rmc(said, status, "311226"))));
        assert_eq!(read[2..4], [GOOD, Some(NoFix)]);
        assert_eq!(read[4..], [Some(Unconfirmed); 4]);
    }

    #[test]
    fn a_frozen_receiver_is_not_followed_however_often_it_sends() {
        let mut reader = SentenceReader::default();
        let sent = (10..80_u64).map(|tenth| (tenth, rmc((tenth / 10).min(4), 'A', "311226")));
        let passed = sent.filter_map(|(tenth, text)| {
            let now = Duration::from_millis(MINUTE * 1_000 + (tenth + 1) * 100);
            Some((tenth, reader.feed(text.as_bytes(), now))).filter(|(_, read)| *read != Some(Unconfirmed))
        });
        assert_eq!(passed.collect::<Vec<_>>(), [(30, GOOD), (40, GOOD)]);
    }

    #[test]
    fn halves_of_sentences_and_a_leap_second_are_skipped() {
        let whole = |second| rmc(second, 'A', "311226");
        let read = read([
            (55, format!("{}{}", &whole(54)[20..], whole(55))),
            (56, format!("{}{}", &whole(55)[..30], whole(56))),
            (57, whole(57)[..30].into()),
            (57, whole(57)[30..].into()),
            (58, whole(58).replace("5230", "5231")),
            (60, whole(60)),
        ]);
        assert_eq!(read, [Some(Unconfirmed), Some(Unconfirmed), None, GOOD, None, None]);
    }

    proptest! {
        #[test]
        fn no_bytes_do_harm(noise: Vec<u8>, fields in prop::collection::vec("[-0-9.eAVNEW]{0,9}|nan|inf|235959.9{0,20}", 0..14)) {
            let mut reader = SentenceReader::default();
            reader.feed(&noise, Duration::MAX);
            reader.feed(with_checksum(&format!("GPRMC,{}", fields.join(","))).as_bytes(), Duration::ZERO);
            prop_assert!(reader.line.len() <= MAX_SENTENCE_LENGTH);
        }
    }
}
