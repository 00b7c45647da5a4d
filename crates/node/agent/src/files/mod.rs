//! The files that replicas declare: collecting their content, rendering templates, and updating the files of running replicas.

mod draft;
mod error;
mod gateway;
mod rendered;
mod schedule;
mod update;

pub(crate) use draft::{FileData, FileDrafts, TemplateRevision, draft, endpoints, has_secret_files};
pub(crate) use error::FileError;
pub(crate) use gateway::{proxy_config, proxy_file};
pub(crate) use rendered::RenderedFile;
pub(crate) use schedule::ReloadSchedule;
pub(crate) use update::{send_reload_signal, write_changed};
