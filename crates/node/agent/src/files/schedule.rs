use icefield_agent_core::Moment;

/// Debounces the checks of replicas' files.
#[derive(Debug, Default)]
pub(crate) struct ReloadSchedule {
    /// The time of the next check of all files.
    check: Option<Moment>,
}

impl ReloadSchedule {
    /// Schedules a check of all files at `moment`, unless there is one already.
    pub(crate) fn schedule_check(&mut self, moment: Moment) {
        self.check.get_or_insert(moment);
    }

    /// Returns true, once, when the scheduled check of the config files is due.
    pub(crate) fn is_due(&mut self, now: Moment) -> bool {
        self.check.take_if(|moment| *moment <= now).is_some()
    }

    /// Returns the time of the next check.
    pub(crate) const fn next(&self) -> Option<Moment> {
        self.check
    }
}
