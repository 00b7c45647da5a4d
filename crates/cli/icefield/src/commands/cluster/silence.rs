use clap::Args;
use icefield_api::SilenceRequest;
use icefield_api::operations::SetSilence;
use icefield_command::CommandError;
use icefield_spec::Millis;

use crate::args::ClusterArgs;
use crate::{connect, output};

/// Holds back alerts during planned work
///
/// `icefield status` still shows the conditions. Those that outlast the silence are sent when it ends.
#[derive(Debug, Args)]
pub(crate) struct SilenceArgs {
    /// The subjects of the conditions, like `service/db`, `node/one` or `service/shop` for a namespace [default: all]
    subjects: Vec<String>,
    /// The duration, at most 24h; 0s ends a silence
    #[arg(long = "for", value_name = "TIME")]
    duration: Millis,
}

pub(super) fn run(cluster: &ClusterArgs, SilenceArgs { subjects, duration }: &SilenceArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    let runtime = connect::runtime()?;
    for subject in subjects.iter().cloned().map(Some).chain(subjects.is_empty().then_some(None)) {
        let scope = subject.as_ref().map_or_else(|| "all alerts".into(), |subject| format!("alerts about {subject}"));
        runtime.block_on(client.call(SetSilence, [], &SilenceRequest { subject, duration: *duration }))?;
        output::line(&match duration.get() {
            0 => format!("{scope} are no longer silenced"),
            _ => format!("{scope} are silenced for {duration}"),
        })?;
    }
    Ok(0)
}
