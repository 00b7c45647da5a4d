use std::path::PathBuf;

use clap::{Args, Subcommand};
use icefield_build::cache::secret_key;
use icefield_cache::SecretKey;
use icefield_command::CommandError;
use icefield_fs::write_private;

use crate::output;

/// Manages signing keys for store paths
#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    #[command(subcommand)]
    command: KeyCommand,
}

#[derive(Debug, Subcommand)]
enum KeyCommand {
    /// Generates a key pair: writes the secret key to a private file, and prints the public key
    Generate {
        /// A unique name for the key, such as cache.example.org-1
        name: String,
        /// The file to write the secret key to
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Prints the public key, in the format of `trusted-public-keys` in nix.conf
    Public {
        /// The secret key file
        file: PathBuf,
    },
}

pub(super) fn run(arguments: &KeyArgs) -> Result<u8, CommandError> {
    let key = match &arguments.command {
        KeyCommand::Generate { name, out } => {
            if out.exists() {
                return Err(CommandError::new(format!("{} already exists", out.display()))
                    .hint("move it or choose another file; clients that trust the old key will not trust a new one"));
            }
            let key = SecretKey::generate(name).map_err(|error| CommandError::new(error.to_string()))?;
            write_private(out, format!("{}\n", key.reveal()).as_bytes())
                .map_err(|error| CommandError::caused_by(format!("cannot write {}", out.display()), &error))?;
            key
        }
        KeyCommand::Public { file } => secret_key(file)?,
    };
    output::line(&key.public().to_string())?;
    Ok(0)
}
