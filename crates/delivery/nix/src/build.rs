use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use icefield_spec::StorePath;
use parking_lot::Mutex;
use serde_json::Value;

use crate::call::Call;
use crate::target::Target;
use crate::warnings::Warnings;
use crate::{BuildCache, Built, Closure, Nix, NixError};

/// Builds targets in parallel.
#[derive(Debug)]
pub struct Builder<'a> {
    /// The Nix installation to build with.
    pub nix: &'a Nix,
    /// The cache of earlier build results.
    pub cache: &'a BuildCache,
    /// The maximum number of parallel builds.
    pub jobs: usize,
    /// The timeout of one build.
    pub timeout: Duration,
    /// Remote builders, in the syntax of `nix --builders`. If empty, builds run locally.
    pub builders: Vec<String>,
    /// True to build nothing. The results are then derivations, with empty closures.
    pub evaluate_only: bool,
    /// The cancellation flag.
    pub stop: &'a AtomicBool,
}

/// An event during a build.
#[derive(Debug)]
pub enum Event<'a> {
    /// The target was already built from the same input, so it is not evaluated.
    Cached,
    /// Nix has started to build the target.
    Started,
    /// Nix or the build printed a line.
    Output(&'a str),
    /// An evaluation warning, possibly replayed from the cache.
    Warning(&'a str),
    /// The build succeeded. Holds its duration.
    Built(Duration),
    /// The target was evaluated but not built (`evaluate_only`).
    Evaluated,
    /// The build failed.
    Failed(&'a NixError),
}

/// The result of building several targets.
#[derive(Debug, Default)]
pub struct Build {
    /// The built targets, in the order of the request.
    pub built: Vec<Built>,
    /// The number of targets that were already built.
    pub cached: usize,
    /// The errors of the targets that could not be built.
    pub failed: Vec<NixError>,
}

impl Builder<'_> {
    /// Builds each of `targets` once, and reports progress to `on_event`. If a build fails, the others continue.
    ///
    /// # Errors
    /// Fails if the store cannot be queried.
    pub fn build(&self, targets: &[Target], on_event: &(dyn Fn(&Target, Event<'_>) + Sync)) -> Result<Build, NixError> {
        let mut outcomes: Vec<Option<Result<Built, NixError>>> = Vec::new();
        let earlier: Vec<Option<Built>> =
            targets.iter().map(|target| if self.evaluate_only { None } else { self.cache.find(target) }).collect();
        let paths: Vec<StorePath> = earlier.iter().flatten().map(|built| built.path.clone()).collect();
        let existing = self.nix.query_valid_paths(&paths)?;
        let mut waiting = VecDeque::new();
        let mut build = Build::default();
        for (at, (target, built)) in targets.iter().zip(earlier).enumerate() {
            // A result that the garbage collector has removed is built again.
            let built = built.filter(|built| existing.paths.contains_key(&built.path));
            match built {
                Some(built) => {
                    built.warnings.iter().for_each(|warning| on_event(target, Event::Warning(warning)));
                    on_event(target, Event::Cached);
                    build.cached += 1;
                    outcomes.push(Some(Ok(built)));
                }
                None => {
                    waiting.push_back(at);
                    outcomes.push(None);
                }
            }
        }
        let threads = self.jobs.clamp(1, waiting.len().max(1));
        if threads > 1 {
            // If several processes open a new store at once, they all create the same directories, and all but one fail.
            self.nix.open_store()?;
        }
        let waiting = Mutex::new(waiting);
        let outcomes = Mutex::new(outcomes);
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| {
                    loop {
                        let next = waiting.lock().pop_front();
                        let Some(at) = next else { return };
                        let outcome = self.build_one(&targets[at], on_event);
                        outcomes.lock()[at] = Some(outcome);
                    }
                });
            }
        });
        for outcome in outcomes.into_inner().into_iter().flatten() {
            match outcome {
                Ok(built) => build.built.push(built),
                Err(error) => build.failed.push(error),
            }
        }
        Ok(build)
    }

    fn build_one(&self, target: &Target, on_event: &(dyn Fn(&Target, Event<'_>) + Sync)) -> Result<Built, NixError> {
        on_event(target, Event::Started);
        let start = Instant::now();
        let outcome = self.run(target, &|event| on_event(target, event));
        match &outcome {
            Ok(_) if self.evaluate_only => on_event(target, Event::Evaluated),
            Ok(_) => on_event(target, Event::Built(start.elapsed())),
            Err(error) => on_event(target, Event::Failed(error)),
        }
        outcome
    }

    /// Builds the target, with a single evaluation.
    fn run(&self, target: &Target, on_event: &(dyn Fn(Event<'_>) + Sync)) -> Result<Built, NixError> {
        let directory = self.cache.write(target)?;
        let what = target.title();
        let warnings = Warnings::default();
        let on_line = |line: &str| {
            warnings.read(line);
            on_event(Event::Output(line));
        };
        let run = |command, confinement| {
            let call = Call::new(command, &*what).timeout(self.timeout).log(self.cache.log(target));
            call.confined(confinement).on_line(&on_line).stop(self.stop).run()
        };
        let path = target.evaluation.derivation(self.nix, directory.path(), &what, run)?;
        let mut built = Built {
            kind: target.kind,
            name: target.name.clone(),
            system: target.system.clone(),
            path,
            closure: Closure::default(),
            warnings: warnings.take(),
        };
        built.warnings.iter().for_each(|warning| on_event(Event::Warning(warning)));
        if self.evaluate_only {
            return Ok(built);
        }
        let mut command = target.evaluation.build_command(self.nix, &built.path);
        command.arg("--out-link").arg(self.cache.gc_root(target)?);
        if !self.builders.is_empty() {
            command.args(["--builders", &self.builders.join(" ; "), "--max-jobs", "0"]);
        }
        let response = run(command, None)?;
        built.path = output(&response)
            .ok_or_else(|| NixError::InvalidOutput { what, response: response.chars().take(200).collect() })?;
        built.closure = self.nix.closure(&built.path)?;
        if target.uncacheable.is_none() {
            self.cache.store(target, &built)?;
        }
        Ok(built)
    }
}

/// Returns the store path from the response of `nix build --json`.
fn output(response: &str) -> Option<StorePath> {
    let value: Value = serde_json::from_str(response).ok()?;
    value[0]["outputs"]["out"].as_str()?.parse().ok()
}
