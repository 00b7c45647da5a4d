use std::collections::BTreeSet;

use super::Check;
use crate::Condition;

impl Check<'_> {
    /// Reports a condition that no value of the label can satisfy.
    pub(super) fn condition(&mut self, path: &str, label: &str, condition: &Condition) {
        let at = format!("{path}.require.{label}");
        let Condition { any_of, none_of, exists, at_least, at_most } = condition;
        if any_of.as_ref().is_some_and(Vec::is_empty) {
            let message = format!("{label:?} has an empty list of values, so no node can match");
            self.report(format!("{path}.require"), message);
        } else if *condition == Condition::default() {
            self.report(&at, "the condition is empty").help = Some("remove it, or specify a value".into());
        } else if *exists == Some(false) && (any_of.is_some() || at_least.is_some() || at_most.is_some()) {
            self.report(&at, "a label cannot be absent and have a value");
        } else if let (Some(min), Some(max)) = (at_least, at_most)
            && min > max
        {
            let message = format!("the minimum {min} is greater than the maximum {max}");
            self.report(&at, message).help = Some(format!("did you mean from {max} to {min}?"));
        } else if let Some(values) = any_of
            && !self.admits_any(condition, values)
        {
            let except = if none_of.is_empty() { "" } else { " and not_in" };
            let number = if at_least.is_some() || at_most.is_some() { " and the bounds" } else { "" };
            self.report(&at, format!("no value satisfies in{except}{number} at once, so no node can match"));
        }
    }

    /// True if one of `values` satisfies the other parts of the condition. Both lists may be long, so the excluded values are searched as a
    /// set.
    fn admits_any(&self, condition: &Condition, values: &[String]) -> bool {
        let excluded: BTreeSet<&String> = condition.none_of.iter().collect();
        let others = Condition { any_of: None, none_of: Vec::new(), ..*condition };
        values.iter().any(|value| !excluded.contains(value) && others.admits(Some(value)))
    }
}
