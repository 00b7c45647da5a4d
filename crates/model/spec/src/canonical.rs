use crate::{Problem, Problems, Revision, Spec};

impl Spec {
    /// Returns the canonical JSON: struct fields in their declared order, maps sorted by key, quantities in their exact text, no
    /// whitespace. Equal specs give equal bytes.
    pub fn canonical_json(&self) -> String {
        serde_json::to_string(self).expect("a spec can be written as JSON")
    }

    /// Returns the revision of the whole spec: the hash of its canonical JSON, without the numbers of replicas that the cluster chooses.
    pub fn revision(&self) -> Revision {
        if !self.services.values().any(crate::Service::is_autoscaled) {
            return Revision::of(self);
        }
        let mut declared = self.clone();
        declared.reset_autoscaled();
        Revision::of(&declared)
    }

    /// Reads a spec from JSON and validates it.
    ///
    /// # Errors
    /// Returns one problem with line and column if the text is not a spec, otherwise everything that [`Spec::validate`] finds.
    pub fn from_json(text: &str) -> Result<Self, Problems> {
        let mut spec: Self = serde_json::from_str(text).map_err(|error| Problem::new("", error.to_string()))?;
        spec.qualify_names().map_err(|error| Problem::new("", error.to_string()))?;
        let problems = spec.validate();
        if problems.is_empty() { Ok(spec) } else { Err(problems) }
    }
}
