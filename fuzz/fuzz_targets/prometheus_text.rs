//! The metrics of a replica stay within the series limit, and read the same however they are split.

#![cfg_attr(fuzzing, no_main)]

use icefield_openmetrics::text::{Reading, TextError, TextReader};

const MAX_SERIES: usize = 20;

fn parse(data: &[u8], chunk_size: usize) -> Result<Vec<String>, TextError> {
    let mut reader = TextReader::new(MAX_SERIES);
    let mut readings = Vec::new();
    let mut record = |reading: &Reading<'_>| {
        assert_eq!([reading.family, reading.suffix()].concat(), reading.name);
        assert!(readings.len() < MAX_SERIES);
        // As text, NaN equals itself.
        readings.push(format!("{reading:?}"));
    };
    for chunk in data.chunks(chunk_size) {
        reader.feed(chunk, &mut record)?;
    }
    reader.finish(&mut record)?;
    Ok(readings)
}

fn check(data: &[u8]) {
    assert_eq!(parse(data, usize::MAX), parse(data, 3));
}

icefield_fuzz::target!(check);
