//! A streaming parser for the Prometheus text format and OpenMetrics.
//!
//! The libraries for this keep a whole response in memory, and a service may send any amount. This reader keeps one line.

use std::borrow::Cow;

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only increases until its process restarts.
    Counter,
    /// Counts of observations in cumulative buckets.
    Histogram,
    /// Quantiles of observations, with their sum and their count.
    Summary,
    /// Any other number.
    Gauge,
}

/// One sample line.
#[derive(Debug, Clone, PartialEq)]
pub struct Reading<'a> {
    /// The full sample name: `http_request_duration_seconds_bucket`.
    pub name: &'a str,
    /// The metric family name, a prefix of `name`.
    pub family: &'a str,
    /// The type of the sample's metric family.
    pub kind: MetricKind,
    /// The sample's label names and values.
    pub labels: Vec<(&'a str, Cow<'a, str>)>,
    /// The sample value.
    pub value: f64,
}

impl Reading<'_> {
    /// Returns the suffix after the family name, such as `_bucket`.
    pub fn suffix(&self) -> &str {
        &self.name[self.family.len()..]
    }

    /// Returns the value of a label.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.iter().find(|(own, _)| *own == name).map(|(_, value)| &**value)
    }
}

/// An error from parsing a scrape.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// A line, counted from 1, is neither a comment nor a value.
    #[error("line {0} is not valid Prometheus text format")]
    Malformed(usize),
    /// There are more series than this limit.
    #[error("the scrape has more than {0} series")]
    TooManySeries(usize),
}

/// A parser for one scrape.
#[derive(Debug)]
pub struct TextReader {
    /// The line that is not complete yet.
    line: Vec<u8>,
    lines: usize,
    series: usize,
    max_series: usize,
    /// The last `# TYPE`. It applies to the lines that follow.
    family: (String, MetricKind),
}

impl TextReader {
    /// The maximum line length, in bytes.
    const MAX_LINE_BYTES: usize = 16 << 10;
    /// The maximum number of series scraped per replica.
    pub const MAX_REPLICA_SERIES: usize = 20_000;
    /// The maximum scrape size per replica, in bytes.
    pub const MAX_REPLICA_BYTES: usize = 4 << 20;

    /// Creates a reader that rejects more than `max_series`.
    pub const fn new(max_series: usize) -> Self {
        Self { line: Vec::new(), lines: 0, series: 0, max_series, family: (String::new(), MetricKind::Gauge) }
    }

    /// Parses the next chunk, and calls `visit` for each completed sample line.
    ///
    /// # Errors
    /// The text is malformed, or has too many series.
    pub fn feed(&mut self, chunk: &[u8], visit: &mut impl FnMut(&Reading<'_>)) -> Result<(), TextError> {
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            if self.line.len() + part.len() > Self::MAX_LINE_BYTES {
                return Err(TextError::Malformed(self.lines + 1));
            }
            self.line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                self.finish(visit)?;
            }
        }
        Ok(())
    }

    /// Parses the last line, which may lack its newline.
    ///
    /// # Errors
    /// The same as for [`Self::feed`].
    pub fn finish(&mut self, visit: &mut impl FnMut(&Reading<'_>)) -> Result<(), TextError> {
        self.lines += 1;
        let malformed = TextError::Malformed(self.lines);
        let line = std::str::from_utf8(&self.line).map_err(|_| malformed)?.trim();
        if let Some(comment) = line.strip_prefix('#') {
            let mut words = comment.split_whitespace();
            if let (Some("TYPE"), Some(name), Some(kind)) = (words.next(), words.next(), words.next()) {
                let kind = match kind {
                    "counter" => MetricKind::Counter,
                    "histogram" => MetricKind::Histogram,
                    "summary" => MetricKind::Summary,
                    _ => MetricKind::Gauge,
                };
                self.family = (name.to_owned(), kind);
            }
        } else if !line.is_empty() {
            self.series += 1;
            if self.series > self.max_series {
                return Err(TextError::TooManySeries(self.max_series));
            }
            visit(&reading(line, &self.family).ok_or(malformed)?);
        }
        self.line.clear();
        Ok(())
    }
}

fn reading<'a>(line: &'a str, (family, kind): &'a (String, MetricKind)) -> Option<Reading<'a>> {
    let (name, mut rest) = split_name(line)?;
    let mut labels = Vec::new();
    if let Some(within) = rest.strip_prefix('{') {
        rest = within.trim_start();
        while !rest.starts_with('}') {
            let (label, after) = split_name(rest)?;
            let (value, after) = split_quoted(after.strip_prefix('=')?.trim_start())?;
            labels.push((label, value));
            rest = after.trim_start().trim_start_matches(',').trim_start();
        }
        rest = &rest[1..];
    }
    // A time or an exemplar may follow.
    let value = rest.split_whitespace().next()?.parse().ok()?;
    let (family, kind) = match name.strip_prefix(family.as_str()) {
        Some("" | "_total" | "_bucket" | "_sum" | "_count" | "_created") if !family.is_empty() => {
            (family.as_str(), *kind)
        }
        _ if name.ends_with("_total") => (name, MetricKind::Counter),
        _ => (name, MetricKind::Gauge),
    };
    Some(Reading { name, family, kind, labels, value })
}

/// Splits off the name that a string begins with, and the spaces after it.
fn split_name(text: &str) -> Option<(&str, &str)> {
    let end = text.bytes().position(|byte| !byte.is_ascii_alphanumeric() && byte != b'_' && byte != b':')?;
    (end > 0).then(|| (&text[..end], text[end..].trim_start()))
}

/// Splits off the value in quotes that a string begins with.
fn split_quoted(text: &str) -> Option<(Cow<'_, str>, &str)> {
    let text = text.strip_prefix('"')?;
    let end = text.find(['"', '\\'])?;
    if text[end..].starts_with('"') {
        return Some((text[..end].into(), &text[end + 1..]));
    }
    let mut value = String::new();
    let mut characters = text.chars();
    loop {
        match characters.next()? {
            '"' => return Some((value.into(), characters.as_str())),
            '\\' => value.push(characters.next().map(|escaped| if escaped == 'n' { '\n' } else { escaped })?),
            character => value.push(character),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::exposition::write;

    fn read(text: &[u8], chunk: usize) -> Result<Vec<String>, TextError> {
        let mut reader = TextReader::new(100);
        let mut found = Vec::new();
        let mut visit = |one: &Reading<'_>| {
            found.push(format!("{:?} {}|{} {:?} {}", one.kind, one.family, one.suffix(), one.labels, one.value))
        };
        text.chunks(chunk).try_for_each(|chunk| reader.feed(chunk, &mut visit))?;
        reader.finish(&mut visit)?;
        Ok(found)
    }

    #[test]
    fn both_formats_are_read() {
        let text = b"# HELP a A\n# TYPE a counter\na_total{x=\"1\", y = \"q\\\"}\",} 3 17 # {id=\"7\"} 1\n\n# TYPE b histogram\nb_bucket{le=\"+Inf\"} 2e1\nbc -Inf";
        let expected = [
            r#"Counter a|_total [("x", "1"), ("y", "q\"}")] 3"#,
            r#"Histogram b|_bucket [("le", "+Inf")] 20"#,
            "Gauge bc| [] -inf",
        ];
        for chunk in [1, 7, 1_000] {
            assert_eq!(read(text, chunk).unwrap(), expected);
        }
    }

    #[test]
    fn a_page_a_line_without_end_and_too_many_series_are_refused() {
        assert_eq!(read(b"a 1\n<html>", 9), Err(TextError::Malformed(2)));
        assert_eq!(read(&[b'#'; 100_000], 512), Err(TextError::Malformed(1)));
        assert_eq!(read("a 1\n".repeat(101).as_bytes(), 512), Err(TextError::TooManySeries(100)));
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "([a-z_]{0,3}|[{}=\",# \\\\\n]|TYPE|1\\.5|\\PC){0,30}") {
            let _ = read(text.as_bytes(), 5);
        }

        #[test]
        fn any_label_that_is_written_is_read(label in "(.|[\"\\\\\n]){0,20}") {
            let mut text = String::new();
            let written = label.clone();
            write(&mut text, Some("c"), move |out| out.gauge("a", "A.")?.add(&[("l", &written)], 2)).unwrap();
            prop_assert_eq!(read(text.as_bytes(), 9).unwrap(), [format!("Gauge a| {:?} 2", [("cluster", "c"), ("l", &label)])]);
        }
    }
}
