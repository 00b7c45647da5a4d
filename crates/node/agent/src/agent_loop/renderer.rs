use std::collections::BTreeSet;
use std::sync::Arc;

use icefield_plan::ReplicaId;
use icefield_runtime::launch::Incarnation;
use icefield_worker::TemplateWorker;
use tokio::sync::Semaphore;

use super::{AgentEvent, Tasks};
use crate::files::{FileDrafts, FileError, RenderedFile, TemplateRevision};

/// Renders the templates of replicas in the background.
pub(super) struct Renderer {
    worker: TemplateWorker,
    /// Limits the number of concurrent render processes.
    slots: Arc<Semaphore>,
    /// The replicas whose templates are being rendered.
    busy: BTreeSet<ReplicaId>,
}

/// The reason why files are rendered.
#[derive(Debug)]
pub(crate) enum RenderPurpose {
    /// The replica is about to start with this revision, ports and volumes.
    Start(Incarnation),
    /// The replica is already running.
    Update {
        /// The run ID.
        run: u64,
    },
}

/// The rendered files of a replica with templates.
pub(crate) struct RenderedFiles {
    pub(super) id: ReplicaId,
    pub(super) purpose: RenderPurpose,
    /// The revision of the templates and their data.
    pub(super) template_revision: TemplateRevision,
    pub(super) files: Result<Vec<RenderedFile>, FileError>,
}

impl Renderer {
    /// The number of processes that may render templates at once. A malicious template can make each use some 200 MiB of memory.
    const MAX_CONCURRENT: usize = 2;

    pub(super) fn new(worker: TemplateWorker) -> Self {
        Self { worker, slots: Arc::new(Semaphore::new(Self::MAX_CONCURRENT)), busy: BTreeSet::new() }
    }

    /// Renders a replica's templates in a subprocess. The result arrives as [`AgentEvent::FilesRendered`].
    pub(super) fn render(&mut self, id: &ReplicaId, drafts: FileDrafts, purpose: RenderPurpose, tasks: &mut Tasks) {
        self.busy.insert(id.clone());
        let slots = Arc::clone(&self.slots);
        let worker = self.worker.clone();
        let id = id.clone();
        let template_revision = drafts.revision();
        tasks.spawn(async move {
            // The semaphore is never closed.
            let _slot = slots.acquire().await;
            let finish = move || drafts.finish(|data, templates| worker.render(data, templates));
            let files = tokio::task::spawn_blocking(finish).await.unwrap_or(Err(FileError::Aborted));
            AgentEvent::FilesRendered(RenderedFiles { id, purpose, template_revision, files })
        });
    }

    /// True while the templates of a replica are being rendered.
    pub(super) fn is_busy(&self, id: &ReplicaId) -> bool {
        self.busy.contains(id)
    }

    /// Records that the templates of a replica were rendered.
    pub(super) fn finish(&mut self, id: &ReplicaId) {
        self.busy.remove(id);
    }
}
