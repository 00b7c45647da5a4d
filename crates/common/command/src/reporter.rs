/// The kind of a progress message, which the CLI shows as a symbol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageKind {
    /// Plain information.
    Info,
    /// A step has started or is under way.
    Progress,
    /// A step has succeeded.
    Success,
    /// Something needs attention.
    Warning,
    /// A step was rolled back.
    RolledBack,
    /// Something failed without stopping the command.
    Error,
}

/// Receives the progress of long-running work.
///
/// Reporting cannot fail: a closed stdout must not abort a drain or a rollback halfway.
pub trait Reporter: Sync {
    /// Receives one message, without a trailing newline.
    fn report(&self, kind: MessageKind, message: &str);

    /// Reports [`MessageKind::Info`].
    fn info(&self, message: &str) {
        self.report(MessageKind::Info, message);
    }

    /// Reports [`MessageKind::Progress`].
    fn progress(&self, message: &str) {
        self.report(MessageKind::Progress, message);
    }

    /// Reports an error that does not stop the command, with its causes and hints.
    fn error(&self, error: &crate::CommandError) {
        self.report(MessageKind::Error, error.text().trim_end());
    }
}
