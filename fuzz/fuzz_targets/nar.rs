//! A NAR has only plain file names, and reads the same however it is split.

#![cfg_attr(fuzzing, no_main)]

use icefield_cache::nar::{Event, Parser};

/// Returns a transcript of the events; `None` if the NAR is invalid or incomplete.
fn parse(data: &[u8], chunk_size: usize) -> Option<Vec<u8>> {
    let mut parser = Parser::default();
    let mut transcript = Vec::new();
    let mut record = |event: Event<'_>| {
        if let Event::Entry(name) = event {
            assert!(!matches!(name, b"" | b"." | b"..") && !name.contains(&b'/') && !name.contains(&0));
        }
        match event {
            Event::Contents(bytes) => transcript.extend_from_slice(bytes),
            other => transcript.extend(format!("{other:?}").bytes()),
        }
        Ok(())
    };
    for chunk in data.chunks(chunk_size) {
        parser.read(chunk, &mut record).ok()?;
    }
    parser.is_complete().then_some(transcript)
}

fn check(data: &[u8]) {
    assert_eq!(parse(data, usize::MAX), parse(data, 3));
}

icefield_fuzz::target!(check);
