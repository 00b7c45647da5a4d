use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use icefield_command::CommandError;
use icefield_lang::{LIBRARY_FILES, LIBRARY_PREFIX, library_file};

use crate::output;

/// Lists, prints or copies the built-in modules, such as postgres.star
///
/// A file loads one with load("@icefield/postgres.star", "postgres").
#[derive(Debug, Args)]
pub(crate) struct LibraryArgs {
    /// The file to print
    #[arg(value_name = "FILE")]
    file: Option<String>,
    /// Copy all files into this new directory, to change or pin them
    #[arg(long, value_name = "DIR", conflicts_with = "file")]
    copy: Option<PathBuf>,
}

pub(crate) fn run(arguments: &LibraryArgs) -> Result<u8, CommandError> {
    if let Some(directory) = &arguments.copy {
        let shown = directory.display();
        copy(directory).map_err(|error| {
            CommandError::caused_by(format!("cannot copy the library to {shown}"), &error)
                .hint("name a new directory within an existing one")
        })?;
        output::print(&format!("copied {} files to {shown}\n", LIBRARY_FILES.len()))?;
    } else if let Some(name) = &arguments.file {
        let text = library_file(name.trim_start_matches(LIBRARY_PREFIX)).ok_or_else(|| {
            CommandError::new(format!("the library has no file {name:?}")).hint("`icefield library` lists its files")
        })?;
        output::print(text)?;
    } else {
        for (name, text) in LIBRARY_FILES {
            let summary = text.lines().next().unwrap_or_default().trim_start_matches("# ");
            output::print(&format!("{name:<19}{summary}\n"))?;
        }
    }
    Ok(0)
}

fn copy(directory: &Path) -> io::Result<()> {
    fs::create_dir(directory)?;
    LIBRARY_FILES.iter().try_for_each(|(name, text)| fs::write(directory.join(name), text))
}
