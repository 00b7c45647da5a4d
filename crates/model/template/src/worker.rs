use std::io::{BufRead, Write};

use icefield_spec::template::TemplateData;
use icefield_worker::TemplateRequest;

use crate::check::check;
use crate::render;

/// Runs the process behind [`icefield_worker::TemplateWorker`]: it responds to each template on `input` with a line of JSON on
/// `output`. Returns the exit status.
pub fn worker_main(input: impl BufRead, output: &mut dyn Write) -> i32 {
    let mut data = TemplateData::default();
    for line in input.split(b'\n') {
        let written = match line.ok().and_then(|line| serde_json::from_slice(&line).ok()) {
            Some(TemplateRequest::Data(new)) => {
                data = new.into_owned();
                continue;
            }
            Some(TemplateRequest::Render(template)) => serde_json::to_writer(&mut *output, &render(&template, &data)),
            Some(TemplateRequest::Check(template, env)) => serde_json::to_writer(&mut *output, &check(&template, &env)),
            None => return 2,
        };
        // The response is flushed now, because the next template may kill this process.
        if written.map_err(Into::into).and_then(|()| output.write_all(b"\n")).and_then(|()| output.flush()).is_err() {
            return 3;
        }
    }
    0
}
