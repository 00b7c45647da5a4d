use icefield_plan::NodeConfig;
use icefield_tsn::NodeSetup;

use crate::{EmitError, File};

/// The file generator for one output format.
pub(crate) trait TargetWriter {
    /// Returns the files that do not belong to a single node.
    fn shared(&self) -> Result<Vec<File>, EmitError>;
    /// Returns the files of a node, which may have time-sensitive flows.
    fn node(&self, plan: &NodeConfig, flows: Option<&NodeSetup>) -> Result<Vec<File>, EmitError>;
}
