//! The cluster network, ports, service discovery, ingress and the service mesh.

pub(crate) mod acme;
pub(crate) mod cluster_network;
pub(crate) mod demand_report;
pub(crate) mod discovery;
pub(crate) mod egress;
pub(crate) mod floating_ip;
pub(crate) mod gateway;
pub(crate) mod gateway_report;
pub(crate) mod host;
pub(crate) mod ingress;
pub(crate) mod mesh;
pub(crate) mod mesh_config;
pub(crate) mod port;
pub(crate) mod proxy_config;
pub(crate) mod publish;
pub(crate) mod route;
