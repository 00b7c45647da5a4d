//! The pack of a `git push`.

#![cfg_attr(fuzzing, no_main)]

icefield_fuzz::target!(icefield_gitops::fuzz::pack);
