use icefield_plan::Explanation;
use icefield_spec::ServiceName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ScalingPolicy, Stale};

/// The placement explanation for each replica of a service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceExplanation {
    /// The schema version of the response.
    pub schema: u32,
    /// The service whose placement is explained.
    pub service: ServiceName,
    /// The placement explanation for each replica, by index.
    pub replicas: Vec<ExplainedReplica>,
    /// The autoscaling policy that sets the replica count. Absent for a fixed count, and in a follower's response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling: Option<ScalingPolicy>,
    /// The freshness of a stale read; absent unless the request allowed one (`stale=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Stale>,
}

/// The placement explanation for one replica.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedReplica {
    /// The reason that was given when it was placed there; none if it is not placed.
    pub decided: Option<String>,
    /// True if its node is lost. The replica stays placed there, because it can be nowhere else.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost: bool,
    /// The placement rules as they apply to the replica now.
    pub explanation: Explanation,
}
