//! The fields of workloads and Services. Each is translated, has no effect outside Kubernetes, or gets a note.

use icefield_compose::notes::Severity::{Blocking, Changed, Info};
use icefield_compose::notes::{Notes, Severity};
use icefield_compose::yaml::Yaml;

/// The fields of one type of the Kubernetes API.
pub(super) struct Fields {
    /// The name of the type in notes.
    name: &'static str,
    /// The fields that other modules translate or report, separated by spaces.
    handled: &'static str,
    /// The fields that do not change the behaviour of an application, separated by spaces.
    inert: &'static str,
    ignored: &'static [IgnoredField],
}

/// A field that has no counterpart.
struct IgnoredField {
    name: &'static str,
    /// The value that equals Icefield's behaviour, besides an empty one.
    harmless: &'static str,
    severity: Severity,
    effect: &'static str,
}

const fn ignored(name: &'static str, harmless: &'static str, severity: Severity, effect: &'static str) -> IgnoredField {
    IgnoredField { name, harmless, severity, effect }
}

impl Fields {
    /// Adds a note for each field of `value` that is ignored or unknown.
    pub(super) fn report(&self, value: &Yaml, subject: &str, notes: &mut Notes) {
        for (key, value) in value.as_map() {
            let texts = super::scalars(value);
            if self.handled.split(' ').chain(self.inert.split(' ')).any(|known| known == key) {
                continue;
            }
            match self.ignored.iter().find(|field| field.name == key) {
                Some(field) if texts.iter().all(|text| text.is_empty() || *text == field.harmless) => {}
                Some(field) => notes.add(field.severity, subject, format!("{key} is ignored: {}", field.effect)),
                None => notes.add(Changed, subject, format!("the unknown field {key} of {} is ignored", self.name)),
            }
        }
    }
}

pub(super) const CONTROLLER: Fields = Fields {
    name: "the workload",
    handled: "minReadySeconds podManagementPolicy progressDeadlineSeconds replicas strategy template \
              updateStrategy volumeClaimTemplates",
    inert: "revisionHistoryLimit selector serviceName",
    ignored: &[
        ignored("ordinals", "0", Blocking, "replicas are numbered from 0"),
        ignored("paused", "false", Changed, "changes are rolled out"),
        ignored("persistentVolumeClaimRetentionPolicy", "Retain", Changed, "volumes stay until you delete them"),
    ],
};

pub(super) const STRATEGY: Fields = Fields {
    name: "the update strategy",
    handled: "rollingUpdate type",
    inert: "",
    ignored: &[
        ignored("blueGreen", "", Changed, "updates are rolling; see `icefield docs blue_green`"),
        ignored("canary", "", Changed, "updates are rolling; see `icefield docs canary`"),
    ],
};

pub(super) const ROLLING_UPDATE: Fields = Fields {
    name: "rollingUpdate",
    handled: "maxSurge maxUnavailable",
    inert: "",
    ignored: &[ignored("partition", "0", Changed, "all replicas are updated")],
};

pub(super) const CRON_JOB: Fields = Fields {
    name: "the CronJob",
    handled: "concurrencyPolicy jobTemplate schedule suspend timeZone",
    inert: "failedJobsHistoryLimit successfulJobsHistoryLimit",
    ignored: &[ignored("startingDeadlineSeconds", "", Changed, "a run may start later")],
};

pub(super) const JOB: Fields = Fields {
    name: "the Job",
    handled: "activeDeadlineSeconds backoffLimit suspend template",
    inert: "manualSelector podReplacementPolicy selector ttlSecondsAfterFinished",
    ignored: &[
        ignored("backoffLimitPerIndex", "", Changed, "retries apply to the whole job"),
        ignored("completionMode", "NonIndexed", Blocking, "JOB_COMPLETION_INDEX is not set"),
        ignored("completions", "1", Blocking, "the job runs once"),
        ignored("managedBy", "kubernetes.io/job-controller", Changed, "Icefield runs the job"),
        ignored("maxFailedIndexes", "", Changed, "retries apply to the whole job"),
        ignored("parallelism", "1", Changed, "one replica runs"),
        ignored("podFailurePolicy", "", Changed, "every failure is retried"),
        ignored("successPolicy", "", Changed, "the job succeeds when it exits with 0"),
    ],
};

pub(super) const POD: Fields = Fields {
    name: "the pod",
    handled: "activeDeadlineSeconds affinity containers enableServiceLinks hostAliases hostNetwork hostname \
              hostnameOverride imagePullSecrets initContainers nodeName nodeSelector priorityClassName resources \
              restartPolicy runtimeClassName securityContext serviceAccount serviceAccountName \
              shareProcessNamespace subdomain terminationGracePeriodSeconds tolerations topologySpreadConstraints \
              volumes dnsPolicy",
    inert: "automountServiceAccountToken overhead priority",
    ignored: &[
        ignored("dnsConfig", "", Changed, "the node's resolvers answer for names outside the cluster"),
        ignored("ephemeralContainers", "", Info, "debug with `icefield exec`"),
        ignored("hostIPC", "false", Blocking, "the container has its own IPC namespace"),
        ignored("hostPID", "false", Blocking, "the container cannot see the node's processes"),
        ignored("hostUsers", "false", Changed, "only a service with the user root has the node's users"),
        ignored("os", "linux", Blocking, "only Linux containers run"),
        ignored("preemptionPolicy", "PreemptLowerPriority", Changed, "a higher priority preempts"),
        ignored("readinessGates", "", Changed, "only the health check decides readiness"),
        ignored("resourceClaims", "", Blocking, "request devices with resources and devices"),
        ignored("schedulerName", "default-scheduler", Changed, "Icefield places the replicas"),
        ignored("schedulingGates", "", Changed, "replicas are placed at once"),
        ignored("setHostnameAsFQDN", "false", Changed, "the host name has no domain"),
    ],
};

pub(super) const AFFINITY: Fields =
    Fields { name: "affinity", handled: "nodeAffinity podAffinity podAntiAffinity", inert: "", ignored: &[] };

pub(super) const AFFINITY_TERM: Fields = Fields {
    name: "an affinity term",
    handled: "labelSelector matchExpressions topologyKey",
    inert: "",
    ignored: &[
        ignored("matchFields", "", Changed, "select nodes by the label node"),
        ignored("matchLabelKeys", "", Changed, "all replicas of a service count"),
        ignored("mismatchLabelKeys", "", Changed, "all replicas of a service count"),
        ignored("namespaceSelector", "", Changed, "only the same namespace counts"),
        ignored("namespaces", "", Changed, "only the same namespace counts"),
    ],
};

pub(super) const SPREAD: Fields = Fields {
    name: "a spread constraint",
    handled: "labelSelector maxSkew topologyKey whenUnsatisfiable",
    inert: "",
    ignored: &[
        ignored("matchLabelKeys", "", Changed, "all replicas of a service count"),
        ignored("minDomains", "1", Changed, "see `icefield docs spread`"),
        ignored("nodeAffinityPolicy", "Honor", Changed, "see `icefield docs spread`"),
        ignored("nodeTaintsPolicy", "Ignore", Changed, "see `icefield docs spread`"),
    ],
};

pub(super) const CONTAINER: Fields = Fields {
    name: "a container",
    handled: "args command env envFrom image lifecycle livenessProbe name ports readinessProbe resources \
              restartPolicy securityContext startupProbe stdin tty volumeMounts workingDir",
    inert: "resizePolicy terminationMessagePath terminationMessagePolicy",
    ignored: &[
        ignored("imagePullPolicy", "IfNotPresent", Info, "`icefield apply` pulls the image and pins its digest"),
        ignored("restartPolicyRules", "", Changed, "the exit code does not decide restarts"),
        ignored("stdinOnce", "false", Changed, "the standard input stays open"),
        ignored("volumeDevices", "", Blocking, "volumes are directories, not block devices"),
    ],
};

pub(super) const CONTAINER_PORT: Fields = Fields {
    name: "a container port",
    handled: "containerPort hostIP hostPort name protocol",
    inert: "",
    ignored: &[],
};

pub(super) const RESOURCES: Fields = Fields {
    name: "resources",
    handled: "limits requests",
    inert: "",
    ignored: &[ignored("claims", "", Blocking, "request devices with resources and devices")],
};

pub(super) const VARIABLE: Fields =
    Fields { name: "a variable", handled: "name value valueFrom", inert: "", ignored: &[] };

pub(super) const LIFECYCLE: Fields = Fields {
    name: "lifecycle",
    handled: "preStop stopSignal",
    inert: "",
    ignored: &[ignored("postStart", "", Blocking, "move it into the command, an init step or a sidecar")],
};

pub(super) const PROBE: Fields = Fields {
    name: "a probe",
    handled: "exec failureThreshold grpc httpGet initialDelaySeconds periodSeconds tcpSocket timeoutSeconds",
    inert: "",
    ignored: &[
        ignored("successThreshold", "1", Changed, "one success makes a replica ready"),
        ignored("terminationGracePeriodSeconds", "", Changed, "stop_grace applies"),
    ],
};

pub(super) const PROBE_ACTION: Fields = Fields {
    name: "a probe",
    handled: "command httpHeaders path port scheme service",
    inert: "",
    ignored: &[ignored("host", "", Changed, "probes connect to the replica's address")],
};

pub(super) const SECURITY_CONTEXT: Fields = Fields {
    name: "a securityContext",
    handled: "capabilities readOnlyRootFilesystem runAsGroup runAsUser sysctls",
    inert: "fsGroupChangePolicy seLinuxChangePolicy supplementalGroupsPolicy windowsOptions",
    ignored: &[
        ignored("allowPrivilegeEscalation", "", Info, "Icefield's own confinement applies"),
        ignored("appArmorProfile", "RuntimeDefault", Changed, "Podman's default profile applies"),
        ignored("fsGroup", "", Changed, "the process is not in this group; new volumes belong to its user"),
        ignored("privileged", "false", Blocking, "ask for single capabilities and devices"),
        ignored("procMount", "Default", Changed, "parts of /proc are masked"),
        ignored("runAsNonRoot", "false", Info, "the image's user is not checked"),
        ignored("seLinuxOptions", "", Changed, "the node's defaults apply"),
        ignored("seccompProfile", "RuntimeDefault", Changed, "Podman's default profile applies"),
        ignored("supplementalGroups", "", Changed, "the process has only the groups of its user"),
    ],
};

pub(super) const VOLUME_MOUNT: Fields = Fields {
    name: "a volume mount",
    handled: "mountPath name readOnly subPath",
    inert: "",
    ignored: &[
        ignored("mountPropagation", "None", Changed, "later mounts do not propagate"),
        ignored("recursiveReadOnly", "Disabled", Changed, "nested mounts may be writable"),
        ignored("subPathExpr", "", Blocking, "the whole volume is mounted"),
    ],
};

pub(super) const SERVICE: Fields = Fields {
    name: "the Service",
    handled: "clusterIP externalIPs externalName loadBalancerSourceRanges ports publishNotReadyAddresses selector \
              type",
    inert: "allocateLoadBalancerNodePorts clusterIPs healthCheckNodePort loadBalancerClass sessionAffinityConfig",
    ignored: &[
        ignored(
            "externalTrafficPolicy",
            "Cluster",
            Changed,
            "the gateway hides clients' addresses; publish keeps them",
        ),
        ignored("internalTrafficPolicy", "Cluster", Changed, "calls also go to other nodes"),
        ignored("ipFamilies", "IPv4", Changed, "the cluster network has only IPv4"),
        ignored("ipFamilyPolicy", "SingleStack", Changed, "the cluster network has only IPv4"),
        ignored("loadBalancerIP", "", Changed, "clients connect to the nodes' addresses"),
        ignored("sessionAffinity", "None", Changed, "a client's connections may reach different replicas"),
        ignored("trafficDistribution", "", Changed, "calls also go to other zones"),
    ],
};

pub(super) const SERVICE_PORT: Fields = Fields {
    name: "a Service port",
    handled: "name nodePort port protocol targetPort",
    inert: "appProtocol",
    ignored: &[],
};

#[cfg(test)]
mod tests {
    use k8s_openapi::api::{apps::v1 as apps, batch::v1 as batch, core::v1 as core};
    use serde::de::value::Error;
    use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};

    use super::*;

    /// A deserializer that fails with the field names of the requested struct.
    struct FieldNames;

    impl<'de> Deserializer<'de> for FieldNames {
        type Error = Error;

        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
            panic!("not a struct")
        }

        fn deserialize_struct<V: Visitor<'de>>(self, _: &str, fields: &[&str], _: V) -> Result<V::Value, Error> {
            Err(Error::custom(fields.join(" ")))
        }

        serde::forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct seq
            tuple tuple_struct map enum identifier ignored_any
        }
    }

    #[track_caller]
    fn assert_complete<T: DeserializeOwned>(fields: &Fields) {
        let names = T::deserialize(FieldNames).err().unwrap().to_string();
        let mut notes = Notes::default();
        fields.report(&Yaml::Map(names.split(' ').map(|name| (name.into(), Yaml::Null)).collect()), "", &mut notes);
        assert_eq!(notes.to_string(), "");
    }

    #[test]
    fn every_field_of_the_kubernetes_api_is_listed() {
        assert_complete::<apps::DeploymentSpec>(&CONTROLLER);
        assert_complete::<apps::StatefulSetSpec>(&CONTROLLER);
        assert_complete::<apps::DaemonSetSpec>(&CONTROLLER);
        assert_complete::<apps::RollingUpdateStatefulSetStrategy>(&ROLLING_UPDATE);
        assert_complete::<batch::JobSpec>(&JOB);
        assert_complete::<batch::CronJobSpec>(&CRON_JOB);
        assert_complete::<core::PodSpec>(&POD);
        assert_complete::<core::PodAffinityTerm>(&AFFINITY_TERM);
        assert_complete::<core::TopologySpreadConstraint>(&SPREAD);
        assert_complete::<core::PodSecurityContext>(&SECURITY_CONTEXT);
        assert_complete::<core::SecurityContext>(&SECURITY_CONTEXT);
        assert_complete::<core::Container>(&CONTAINER);
        assert_complete::<core::ContainerPort>(&CONTAINER_PORT);
        assert_complete::<core::Lifecycle>(&LIFECYCLE);
        assert_complete::<core::Probe>(&PROBE);
        assert_complete::<core::HTTPGetAction>(&PROBE_ACTION);
        assert_complete::<core::VolumeMount>(&VOLUME_MOUNT);
        assert_complete::<core::ServiceSpec>(&SERVICE);
        assert_complete::<core::ServicePort>(&SERVICE_PORT);
    }
}
