//! Authentication, authorization, certificates and secrets.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod enroll;
pub(crate) mod join_token;
pub(crate) mod local;
pub(crate) mod login;
pub(crate) mod mesh;
pub(crate) mod registry_login;
pub(crate) mod role;
pub(crate) mod secret;
pub(crate) mod site_certificate;
pub(crate) mod sso;
pub(crate) mod trust;
pub(crate) mod user_token;
pub(crate) mod validity;
