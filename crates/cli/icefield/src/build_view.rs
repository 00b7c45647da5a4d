use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use console::Term;
use icefield_build::BuildListener;
use icefield_command::paint::style;
use icefield_nix::{Event, Target};
use parking_lot::Mutex;

use crate::render::LiveText;

/// A listener that shows the progress of builds on stderr.
pub(crate) struct BuildView {
    live: Mutex<LiveProgress>,
    logs: bool,
    stop: AtomicBool,
}

struct LiveProgress {
    text: LiveText,
    /// The running builds by title, with their start time and latest output line.
    now: BTreeMap<String, (Instant, String)>,
}

impl BuildView {
    /// Creates a view. With `logs`, it shows the full output of the builds.
    pub(crate) fn new(logs: bool) -> Self {
        let live = LiveProgress { text: LiveText::new(Term::stderr()), now: BTreeMap::new() };
        Self { live: Mutex::new(live), logs, stop: AtomicBool::new(false) }
    }
}

impl BuildListener for BuildView {
    fn on_event(&self, target: &Target, event: Event<'_>) {
        let mut live = self.live.lock();
        let title = target.title();
        let note = match event {
            Event::Output(line) if self.logs => Some(format!("{title}> {line}")),
            Event::Output(line) => {
                if let Some((_, last)) = live.now.get_mut(&title) {
                    line.clone_into(last);
                }
                None
            }
            Event::Started => {
                live.now.insert(title.clone(), (Instant::now(), String::new()));
                (!live.text.is_live()).then(|| format!("building {title} …"))
            }
            Event::Warning(_) => end_line(target, &event),
            ended => {
                live.now.remove(&title);
                end_line(target, &ended)
            }
        };
        // A closed stderr must not stop the build.
        if let Some(note) = note {
            let _ = live.text.note(&note);
        }
        if live.text.is_live() {
            let lines = live.now.iter().map(|(title, (since, last))| {
                format!("{} {title} {:.0} s  {last}\n", style("…").yellow(), since.elapsed().as_secs_f64())
            });
            let text: String = lines.collect();
            let _ = live.text.show(&text);
        }
    }

    fn note(&self, line: &str) {
        // A closed stderr must not stop the build.
        let _ = self.live.lock().text.note(line);
    }

    fn on_output(&self, line: &str) {
        if self.logs {
            self.note(&format!("image> {line}"));
        }
    }

    fn stop(&self) -> &AtomicBool {
        &self.stop
    }
}

/// Returns a line about a warning or the end of the build of `target`; `None` for events that are not worth a line.
pub(crate) fn end_line(target: &Target, event: &Event<'_>) -> Option<String> {
    let title = target.title();
    match event {
        Event::Built(took) => Some(format!("{} built {title} in {:.1} s", style("✓").green(), took.as_secs_f64())),
        Event::Warning(warning) => Some(format!("{} {title}: {warning}", style("warning:").yellow())),
        Event::Failed(_) => Some(format!("{} failed to build {title}", style("✗").red())),
        Event::Cached | Event::Evaluated | Event::Started | Event::Output(_) => None,
    }
}
