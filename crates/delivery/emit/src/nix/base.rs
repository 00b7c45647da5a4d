//! Generates `bases/<base>.nix`.

use icefield_spec::{AttributePath, Base, Name};
use serde_json::Value;

use super::value::{TooLarge, spaces, value};
use super::{header_comment, modules, text};
use crate::EmitError;

/// Names with a special meaning in a NixOS module. An option whose path started with one would change the module itself.
const RESERVED: [&str; 9] =
    ["_class", "_file", "_module", "config", "disabledModules", "freeformType", "imports", "key", "options"];

/// A NixOS option with its path and its value as Nix code.
struct Setting {
    path: AttributePath,
    value: String,
}

pub(super) fn text(cluster: &Name, name: &Name, base: &Base) -> Result<String, EmitError> {
    let mut groups: Vec<Vec<Setting>> = Vec::new();
    if !base.packages.is_empty() {
        let packages = packages(name, &base.packages)?;
        groups.push(vec![Setting { path: path(name, "environment.systemPackages")?, value: packages }]);
    }
    // If an option is set twice, or is within another one, both settings get their own modules, and NixOS merges them.
    let mut separate: Vec<Setting> = Vec::new();
    let mut together: Vec<Setting> = Vec::new();
    for (option, wanted) in &base.nixos {
        let setting = Setting::of_user(name, option, wanted)?;
        let clashes = groups.iter().flatten().chain(&together).any(|other| other.overlaps(&setting));
        if clashes { separate.push(setting) } else { together.push(setting) }
    }
    groups.push(together);

    let mut out = header_comment(cluster);
    out.push_str(if base.packages.is_empty() { "{ ... }:\n{\n" } else { "{ pkgs, ... }:\n{\n" });
    let files = modules::file_names(&base.modules);
    let mut sections = Vec::new();
    if !files.is_empty() || !separate.is_empty() || base.time.is_some() {
        let mut imports = String::from("  imports = [\n");
        if base.time.is_some() {
            imports.push_str(&format!("    ./{name}.time.nix\n"));
        }
        for file in files {
            imports.push_str(&format!("    ./{name}/{file}\n"));
        }
        for setting in separate {
            imports.push_str("    { ");
            setting.write(&mut imports);
            imports.push_str(" }\n");
        }
        imports.push_str("  ];\n");
        sections.push(imports);
    }
    for group in groups.iter().filter(|group| !group.is_empty()) {
        let mut section = String::new();
        for setting in group {
            spaces(&mut section, 2);
            setting.write(&mut section);
            section.push('\n');
        }
        sections.push(section);
    }
    out.push_str(&sections.join("\n"));
    out.push_str("}\n");
    Ok(out)
}

impl Setting {
    fn of_user(base: &Name, option: &str, wanted: &Value) -> Result<Self, EmitError> {
        let setting = Self::of_json(base, option, wanted)?;
        if setting.path.names().first().is_some_and(|first| RESERVED.contains(&first.as_str())) {
            return Err(EmitError::Option { base: base.clone(), option: option.to_owned() });
        }
        Ok(setting)
    }

    fn of_json(base: &Name, option: &str, wanted: &Value) -> Result<Self, EmitError> {
        let path = path(base, option)?;
        let mut out = String::new();
        match value(&mut out, wanted, 2) {
            Ok(()) => Ok(Self { path, value: out }),
            Err(TooLarge(number)) => {
                Err(EmitError::Number { base: base.clone(), option: option.to_owned(), number: number.to_string() })
            }
        }
    }

    /// True if one of the two options is equal to the other or contains it.
    fn overlaps(&self, other: &Self) -> bool {
        self.path.names().iter().zip(other.path.names()).all(|(a, b)| a == b)
    }

    fn write(&self, out: &mut String) {
        text::attribute_path(out, self.path.names().iter().map(String::as_str));
        out.push_str(" = ");
        out.push_str(&self.value);
        out.push(';');
    }
}

/// Returns the Nix list of these packages of nixpkgs.
fn packages(base: &Name, packages: &[String]) -> Result<String, EmitError> {
    let mut out = String::from("[\n");
    for package in packages {
        out.push_str("    pkgs.");
        text::attribute_path(&mut out, path(base, package)?.names().iter().map(String::as_str));
        out.push('\n');
    }
    out.push_str("  ]");
    Ok(out)
}

fn path(base: &Name, text: &str) -> Result<AttributePath, EmitError> {
    text.parse().map_err(|source| EmitError::AttributePath { base: base.clone(), path: text.to_owned(), source })
}
