//! The services, jobs and replicas that arguments name: `web`, `shop/web`, `web/3`, `shop/web/3`.

use icefield_api::ErrorCode;
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_placement::{InvalidReplica, ReplicaId};
use icefield_spec::{InvalidName, ReplicaIndex, ServiceName};

/// Splits an argument into a service or job name and a replica index. A numeric last component is always an index, since namespaced
/// services cannot have such names.
pub(crate) fn service_or_replica(text: &str) -> Result<(ServiceName, Option<ReplicaIndex>), CommandError> {
    split(text).map_err(|reason| CommandError::new("invalid service or replica name").cause(reason))
}

/// Like [`service_or_replica`], with a string error.
pub(crate) fn split(text: &str) -> Result<(ServiceName, Option<ReplicaIndex>), String> {
    let last = text.rsplit_once('/').map_or("", |(_, last)| last);
    if !last.is_empty() && last.bytes().all(|byte| byte.is_ascii_digit()) {
        let replica: ReplicaId = text.parse().map_err(|error: InvalidReplica| error.to_string())?;
        return Ok((replica.service, Some(replica.index)));
    }
    let service = text.parse().map_err(|error: InvalidName| error.to_string())?;
    Ok((service, None))
}

/// Returns the full name of the service or job that `written` means for this user. A name that the cluster does not know is
/// returned as it is.
///
/// # Errors
/// Several namespaces have one; the error lists them.
pub(crate) async fn full_name(client: &Client, written: &ServiceName) -> Result<ServiceName, CommandError> {
    if written.namespace().is_some() {
        return Ok(written.clone());
    }
    let is_unknown =
        |error: &ClientError| matches!(error, ClientError::Rejected(body) if body.code == ErrorCode::NotFound);
    match client.rollouts(written).await {
        Ok(history) => return Ok(history.service),
        Err(error) if is_unknown(&error) => {}
        Err(error) => return Err(error.into()),
    }
    match client.job(written).await {
        Ok(history) => Ok(history.job.name),
        Err(error) if is_unknown(&error) => Ok(written.clone()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_last_part_that_is_a_number_is_a_replica() {
        let of = |text| service_or_replica(text).map(|(service, index)| (service.to_string(), index)).ok();
        assert_eq!(of("web"), Some(("web".into(), None)));
        assert_eq!(of("7"), Some(("7".into(), None)));
        assert_eq!(of("shop/web"), Some(("shop/web".into(), None)));
        assert_eq!(of("shop/3d"), Some(("shop/3d".into(), None)));
        assert_eq!(of("web/3"), Some(("web".into(), Some(ReplicaIndex::new(3)))));
        assert_eq!(of("shop/web/3"), Some(("shop/web".into(), Some(ReplicaIndex::new(3)))));
        for bad in ["", "web/", "/3", "shop/web/x", "a/b/c/3", "web/99999999999"] {
            assert_eq!(of(bad), None, "{bad}");
        }
    }
}
