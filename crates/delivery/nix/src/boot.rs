use std::fs;
use std::path::Path;

use icefield_spec::BootSettings;

/// Reads the settings of the NixOS system in the directory `system`, which must be trusted. Those that it lacks are omitted.
pub fn boot_settings(system: &Path) -> BootSettings {
    let mut settings = BootSettings::default();
    for link in ["kernel", "initrd", "kernel-modules"] {
        if let Ok(target) = fs::read_link(system.join(link)) {
            settings.parts.insert(link.into(), target.display().to_string());
        }
    }
    for file in ["kernel-params", "init-interface-version"] {
        if let Ok(text) = fs::read_to_string(system.join(file)) {
            settings.parts.insert(file.into(), text);
        }
    }
    if let Ok(json) = fs::read(system.join("switch-inhibitors")) {
        settings.inhibitors = serde_json::from_slice(&json).unwrap_or_default();
    }
    settings
}
