use icefield_infra::{CloudMachine, KubernetesRole, Wsl};
use icefield_spec::{
    Acme, Affinity, AlertReceiver, BackupPolicy, BackupTarget, Balance, Condition, ConfigFile, ContainerMount,
    Dependency, DnsProvider, Dump, Health, HttpEndpoint, Image, Name, NixModule, Package, Port, Prefer,
    ProcessSettings, RestartPolicy, Retention, RouteAction, RouteAuth, Run, Schedule, SecretName, SinkTarget, Spread,
    StopSignal, StopTarget, TimeSync, Update, Volume,
};

use crate::functions::route::AnyRoute;

/// A value returned by one builtin for use as an argument of another, such as `http()` or `volume()`.
#[derive(Debug, Clone)]
pub(crate) enum Component {
    Run(Run),
    Port(Port),
    Volume(DeclaredVolume),
    Store(icefield_spec::Store),
    Backup(Box<BackupPolicy>),
    BackupTarget(BackupTarget),
    Retention(Retention),
    Standby(icefield_spec::StandbyPolicy),
    Dump(Dump),
    Health(Health),
    Condition(Condition),
    /// The condition that the error of a clock is at most this.
    ClockError(icefield_spec::Nanos),
    Prefer(Prefer),
    Spread(Spread),
    Affinity(Affinity),
    /// `has_deadline` is true if the deadline was declared.
    Update {
        update: Update,
        has_deadline: bool,
    },
    Time(TimeSync),
    Code(NixCode),
    Balance(Balance),
    Schedule(Schedule),
    Dependency(Dependency),
    Secret(SecretName),
    FormattedSecret(icefield_spec::SecretVariable),
    Template(String),
    File(String, Box<ConfigFile>),
    /// A signal, with the processes that it goes to if the declaration says so.
    Signal(StopSignal, Option<StopTarget>),
    /// A restart policy; with default values, also the reload action of a file.
    Restart(RestartPolicy),
    Process(Box<ProcessSettings>),
    Package(Package),
    Image(Image),
    Task(Box<icefield_spec::ContainerTask>),
    Mount(ContainerMount),
    LogSink(SinkTarget),
    Prometheus(HttpEndpoint),
    Promql(Box<crate::functions::promql::Promql>),
    Alerts(AlertReceiver),
    Route(AnyRoute),
    /// A redirect or a page.
    Response(RouteAction),
    Auth(RouteAuth),
    Acme(Box<Acme>),
    Dns(DnsProvider),
    FloatingIp(icefield_spec::FloatingIp),
    Cloud(Box<CloudMachine>),
    Wsl(Wsl),
    /// A pool's Kubernetes role, and the base that a control plane extends.
    Kubernetes(KubernetesRole, Option<Name>),
    Auto(Box<crate::functions::auto::Auto>),
}

/// Nix code, either inline or from a file relative to the project directory.
#[derive(Debug, Clone)]
pub(crate) struct NixCode {
    pub(crate) module: NixModule,
    pub(crate) attribute: String,
}

/// A volume, with the settings that belong to its service instead of its unit.
#[derive(Debug, Clone)]
pub(crate) struct DeclaredVolume {
    pub(crate) volume: Volume,
    pub(crate) name: Option<Name>,
    pub(crate) backup: Option<BackupSetting>,
    pub(crate) standby: Option<icefield_spec::StandbyPolicy>,
}

/// The value of an argument `backup`; `None` for `False`.
pub(crate) type BackupSetting = Option<Box<BackupPolicy>>;

impl From<Volume> for DeclaredVolume {
    fn from(volume: Volume) -> Self {
        Self { volume, name: None, backup: None, standby: None }
    }
}
