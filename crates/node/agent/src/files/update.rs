use icefield_plan::ReplicaId;
use icefield_runtime::data::Access;
use icefield_runtime::process::{Process, signal_process};
use icefield_spec::{Reload, ReloadSignal};
use rustix::process::Signal;

use super::{FileError, RenderedFile};

/// Writes the files whose content has changed. Returns the reload actions that they ask for, each once.
pub(crate) fn write_changed(id: &ReplicaId, files: &[RenderedFile], access: Access) -> Result<Vec<Reload>, FileError> {
    let mut reloads = Vec::new();
    for file in files.iter().filter(|file| file.differs_from_disk()) {
        file.write(access)?;
        tracing::info!(replica = %id, "{} has changed", file.path.display());
        if let Some(reload) = file.reload.filter(|reload| !reloads.contains(reload)) {
            reloads.push(reload);
        }
    }
    if reloads.contains(&Reload::Restart) {
        reloads.retain(|reload| *reload == Reload::Restart);
    }
    Ok(reloads)
}

/// Sends the reload signal to a replica's main process.
pub(crate) fn send_reload_signal(id: &ReplicaId, process: &Process, signal: ReloadSignal) {
    let number = match signal {
        ReloadSignal::Hup => Signal::HUP,
        ReloadSignal::Usr1 => Signal::USR1,
        ReloadSignal::Usr2 => Signal::USR2,
        ReloadSignal::Winch => Signal::WINCH,
    };
    tracing::info!(replica = %id, "sent the reload signal {signal:?}");
    signal_process(process, number);
}
