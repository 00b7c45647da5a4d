use std::collections::HashMap;

use starlark::environment::{FrozenModule, Module};
use starlark::eval::FileLoader;
use starlark::values::FrozenHeapName;

use crate::value::Placeholder;

/// The modules that a file loads, by the paths written in the file.
pub(crate) struct Loaded(pub(crate) HashMap<String, FrozenModule>);

impl FileLoader for Loaded {
    fn load(&self, path: &str) -> starlark::Result<FrozenModule> {
        let missing = || std::io::Error::new(std::io::ErrorKind::NotFound, format!("{path:?} is not loaded"));
        self.0.get(path).cloned().ok_or_else(|| starlark::Error::new_other(missing()))
    }
}

/// True if other files can load `symbol` from `module`.
pub(crate) fn has_symbol(module: &FrozenModule, symbol: &str) -> bool {
    matches!(module.get_option(symbol), Ok(Some(_)))
}

/// Returns `module` with placeholders for the symbols in `expected` that it does not define.
pub(crate) fn with_placeholders<'s>(
    module: Option<FrozenModule>,
    expected: impl Iterator<Item = &'s str>,
) -> Option<FrozenModule> {
    let mut defined = Vec::new();
    let mut missing = Vec::new();
    for symbol in expected {
        match module.as_ref().and_then(|module| module.get_option(symbol).ok().flatten()) {
            Some(value) => defined.push((symbol, value)),
            None => missing.push(symbol),
        }
    }
    if missing.is_empty() && module.is_some() {
        return module;
    }
    Module::with_temp_heap(|stand_in| {
        for (symbol, value) in &defined {
            stand_in.set(symbol, stand_in.heap().access_owned_frozen_value(value));
        }
        missing.iter().for_each(|symbol| stand_in.set(symbol, Placeholder::alloc(stand_in.heap())));
        stand_in.freeze_named(FrozenHeapName::User(Box::new("stand-ins".to_owned()))).ok()
    })
}
