use super::Check;
use crate::{Service, Share, Strategy, Update};

impl Check<'_> {
    pub(super) fn update(&mut self, path: &str, service: &Service) {
        let update = &service.update;
        let at = format!("{path}.update");
        let is_blue_green = matches!(update.kind, Strategy::BlueGreen { .. });
        if !is_blue_green && update.max_unavailable == 0 && update.max_surge == 0 {
            let message = "max_unavailable and max_surge are both 0, so nothing could ever be updated";
            let help = "max_unavailable takes old replicas down first, max_surge starts new ones first";
            self.report(&at, message).help = Some(help.into());
        }
        self.rollout_timing(&at, update);
        if update.may_surge() {
            self.check_surge(&at, service);
        }
    }

    /// Checks the health and deadline settings of a rollout.
    pub(super) fn rollout_timing(&mut self, at: &str, update: &Update) {
        let healthy_for = update.healthy_for.max(update.first_healthy_for);
        if healthy_for >= update.deadline {
            let message = format!("healthy_for ({healthy_for}) must be shorter than deadline ({})", update.deadline);
            self.report(at, message);
        }
        if let Strategy::Canary { share, .. } = update.kind {
            match share {
                Share::Count(0) | Share::Percent(0) => {
                    self.report(at, "the canary has no replicas, so it would test nothing");
                }
                Share::Percent(percent @ 101..) => {
                    self.report(at, format!("percent is {percent}, but must be at most 100"));
                }
                Share::Count(_) | Share::Percent(_) => {}
            }
        }
    }

    /// Reports a surge strategy on a service that cannot surge.
    fn check_surge(&mut self, at: &str, service: &Service) {
        let update = &service.update;
        let (what, instead) = match update.kind {
            Strategy::BlueGreen { .. } => ("blue/green", "use rolling() or canary()"),
            Strategy::Rolling | Strategy::Canary { .. } if update.max_unavailable == 0 => {
                ("max_surge", "remove max_surge, and set max_unavailable = 1")
            }
            Strategy::Rolling | Strategy::Canary { .. } => ("max_surge", "remove max_surge"),
        };
        let reason = if service.daemon {
            Some("a daemon already runs on every eligible node".to_owned())
        } else if service.unit.volumes.values().any(|volume| volume.shared.is_none()) {
            Some("volumes are per replica, so a surge replica would start with empty ones".to_owned())
        } else if service.standby.is_some() {
            Some("a service that has a standby, or shares a volume with one, is a singleton".to_owned())
        } else if service.unit.singleton {
            Some("a singleton must stop before its replacement starts".to_owned())
        } else {
            self.too_few_nodes(service)
        };
        if let Some(reason) = reason {
            self.report(at, format!("{what} starts new replicas beside the old ones: {reason}")).help =
                Some(instead.into());
        }
    }

    /// Returns a reason if a node can hold only one replica and there are not enough nodes for the extra replicas that
    /// the update needs.
    fn too_few_nodes(&self, service: &Service) -> Option<String> {
        let update = &service.update;
        let (name, _) = service.unit.host_ports().into_iter().find(|(_, port)| port.number().is_some())?;
        let one_per_node = format!("with its fixed port {:?}, ", name.as_str());
        if service.replicas == 0 || !update.requires_surge() {
            return None;
        }
        let more = if matches!(update.kind, Strategy::BlueGreen { .. }) { service.replicas } else { 1 };
        let needed = u64::from(service.replicas) + u64::from(more);
        let nodes = self.spec.node_count();
        (needed > nodes).then(|| {
            format!(
                "{one_per_node}only one replica fits per node, so {} plus {more} surge replicas need {needed} nodes, but {nodes} \
                 are declared",
                service.replicas
            )
        })
    }
}
