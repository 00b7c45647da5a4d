//! The machine's static BusyBox, of which test images and guests are made.

use std::process::Command;
use std::sync::LazyLock;

pub(crate) const BUSYBOX: &str = "/bin/busybox";

/// Returns the names of the programs that BusyBox contains.
pub(crate) fn applets() -> impl Iterator<Item = &'static str> {
    static LIST: LazyLock<String> = LazyLock::new(|| {
        let output = Command::new(BUSYBOX).arg("--list").output().expect("install busybox-static");
        String::from_utf8_lossy(&output.stdout).into_owned()
    });
    LIST.lines().filter(|name| *name != "busybox")
}
