use icefield_infra::{CloudMachine, KubernetesRole, Wsl};
use icefield_spec::{
    Acme, Affinity, AlertReceiver, Balance, Condition, ConfigFile, ContainerMount, Dependency, Health, HttpEndpoint,
    Image, Name, NixModule, Package, Port, Prefer, ProcessSettings, RestartPolicy, RouteAction, RouteAuth, Run,
    Schedule, SinkTarget, Spread, StopSignal, StopTarget, TimeSync, Update, Volume,
};

use crate::functions::route::AnyRoute;

/// A value that one function of the language makes for an argument of another.
#[derive(Debug, Clone)]
pub(crate) enum Component {
    Run(Run),
    Port(Port),
    /// A volume, and the name of its data if it has one.
    Volume(Volume, Option<Name>),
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
    Secret(Name),
    Template(String),
    File(String, Box<ConfigFile>),
    /// A signal, with the processes that it goes to if the declaration says so.
    Signal(StopSignal, Option<StopTarget>),
    /// The restarts of a replica, or of one whose file has changed if nothing else was declared.
    Restart(RestartPolicy),
    Process(Box<ProcessSettings>),
    Package(Package),
    Image(Image),
    Mount(ContainerMount),
    LogSink(SinkTarget),
    Prometheus(HttpEndpoint),
    Alerts(AlertReceiver),
    Route(AnyRoute),
    /// A redirect or a page.
    Response(RouteAction),
    Auth(RouteAuth),
    Acme(Acme),
    Cloud(Box<CloudMachine>),
    Wsl(Wsl),
    /// The part that a pool plays in Kubernetes, and the base that a control plane begins with.
    Kubernetes(KubernetesRole, Option<Name>),
    Auto(Box<crate::functions::auto::Auto>),
}

/// Nix code. It comes from a file, whose path is relative to the root file's directory, or is written in the declaration.
#[derive(Debug, Clone)]
pub(crate) struct NixCode {
    pub(crate) module: NixModule,
    pub(crate) attribute: String,
}
