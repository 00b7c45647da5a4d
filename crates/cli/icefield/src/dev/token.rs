use std::path::Path;

use icefield_command::CommandError;
use icefield_dev_cluster::Registry;

use crate::output;

/// Prints the token of the cluster with its data in `data`; without `data`, of the only one that is running.
pub(crate) fn print_token(data: Option<&Path>) -> Result<u8, CommandError> {
    let running = Registry::open()?.require(data)?;
    let token = running.token().ok_or_else(|| CommandError::new("cannot read the dev cluster's token"))?;
    output::line(&token.reveal())?;
    Ok(0)
}
