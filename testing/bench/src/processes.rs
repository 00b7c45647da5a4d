use std::ops::{Deref, DerefMut};
use std::process::Child;

/// Child processes that are killed when this value is dropped.
#[derive(Debug, Default)]
pub(crate) struct Processes(Vec<Child>);

impl Deref for Processes {
    type Target = Vec<Child>;

    fn deref(&self) -> &Vec<Child> {
        &self.0
    }
}

impl DerefMut for Processes {
    fn deref_mut(&mut self) -> &mut Vec<Child> {
        &mut self.0
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for process in &mut self.0 {
            // Errors are ignored, because a destructor cannot report them.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Returns the option that ends a server or an agent with this process, even if that is killed.
pub(crate) fn die_with_parent() -> String {
    format!("--die-with-parent={}", std::process::id())
}
