//! Keeps the images that a stack runs, whatever their tags point to by now.

use icefield_spec::{Image, ServiceName, Spec, StackName};
use serde::{Deserialize, Serialize};

/// The digests that the tags of a stack's images had when they were first applied.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ImagePins {
    /// The service or job, the image's name as it is declared, and the digest.
    digests: Vec<(ServiceName, String, String)>,
    /// True if the user has asked for the newest images, also for those that Dockerfiles are based on.
    pub(super) is_update: bool,
}

impl ImagePins {
    /// Returns the pins of `stack` in the applied spec; `None` stands for the fleet's stack.
    pub fn of(applied: &Spec, stack: Option<&StackName>) -> Self {
        let mut digests = Vec::new();
        for (user, unit) in applied.units().filter(|(user, _)| applied.declared_by.get(*user) == stack) {
            for container in unit.run.containers() {
                if let (Image::Registry(name), Some(stored)) = (&container.image, &container.stored) {
                    digests.push((user.clone(), name.clone(), stored.digest.clone()));
                }
            }
        }
        Self { digests, is_update: false }
    }

    /// Returns the pins of a build that updates all images.
    pub fn update() -> Self {
        Self { digests: Vec::new(), is_update: true }
    }

    /// Returns the digest that `user` runs `image` with, or else that another part of the stack does.
    pub(super) fn digest(&self, user: &ServiceName, image: &Image) -> Option<&str> {
        let same = self.digests.iter().filter(|(_, name, _)| matches!(image, Image::Registry(own) if own == name));
        same.min_by_key(|(other, ..)| other != user).map(|(.., digest)| digest.as_str())
    }
}
