#![expect(unsafe_code, reason = "the interpreter's traits for values are unsafe, and implemented by its derives alone")]

use std::fmt;

use allocative::Allocative;
use icefield_infra::Reference;
use serde::{Serialize, Serializer};
use starlark::any::ProvidesStaticType;
use starlark::starlark_simple_value;
use starlark::values::{Heap, StarlarkPagable, StarlarkValue, Value, starlark_value};

/// A Terraform [`Reference`] as a Starlark value. It supports any attribute or index, and string concatenation.
#[derive(Debug, ProvidesStaticType, StarlarkPagable, Allocative)]
pub(crate) struct ReferenceValue {
    pub(crate) text: String,
}
starlark_simple_value!(ReferenceValue);

impl ReferenceValue {
    pub(crate) fn alloc<'v>(reference: &Reference, heap: Heap<'v>) -> Value<'v> {
        heap.alloc(Self { text: reference.to_string() })
    }

    /// Returns the content of a string or a reference.
    pub(crate) fn text_of(value: Value<'_>) -> Option<&str> {
        value.unpack_str().or_else(|| Self::from_value(value).map(|reference| reference.text.as_str()))
    }

    fn then<'v>(&self, step: &str, heap: Heap<'v>) -> Option<Value<'v>> {
        Some(Self::alloc(&Reference::parse(&self.text)?.then(step)?, heap))
    }
}

impl fmt::Display for ReferenceValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Lets `json.encode` write a policy with references.
impl Serialize for ReferenceValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

#[starlark_value(type = "reference")]
impl<'v> StarlarkValue<'v> for ReferenceValue {
    fn get_attr(&self, attribute: &str, heap: Heap<'v>) -> Option<Value<'v>> {
        self.then(&format!(".{attribute}"), heap)
    }

    fn at(&self, index: Value<'v>, heap: Heap<'v>) -> starlark::Result<Value<'v>> {
        let index = index.to_repr();
        let invalid = || std::io::Error::other(format!("invalid index {index} for {self}"));
        self.then(&format!("[{index}]"), heap).ok_or_else(|| starlark::Error::new_other(invalid()))
    }

    fn iterate_collect(&self, _heap: Heap<'v>) -> starlark::Result<Vec<Value<'v>>> {
        let advice = "cannot iterate over a Terraform reference; use each_machine() to create one resource per machine";
        Err(starlark::Error::new_other(std::io::Error::other(advice)))
    }

    fn add(&self, right: Value<'v>, heap: Heap<'v>) -> Option<starlark::Result<Value<'v>>> {
        Some(Ok(heap.alloc(format!("{self}{}", Self::text_of(right)?))))
    }

    fn radd(&self, left: Value<'v>, heap: Heap<'v>) -> Option<starlark::Result<Value<'v>>> {
        Some(Ok(heap.alloc(format!("{}{self}", left.unpack_str()?))))
    }
}
