use std::rc::Rc;

use icefield_spec::{Amount, Bytes, Cpu, InvalidQuantity, Millis, Name, Nanos, ServiceName, nearest};
use serde_json::{Map, Value as Json};
use starlark::values::dict::DictRef;
use starlark::values::float::StarlarkFloat;
use starlark::values::list_or_tuple::UnpackListOrTuple;
use starlark::values::{UnpackValue, Value, ValueLike};

use crate::call_site::{CallSite, Location, Step};
use crate::component::Component;
use crate::docs::ParameterDoc;
use crate::functions::FUNCTIONS;
use crate::report::Report;
use crate::session::Session;
use crate::value::{Builtin, ComponentRef, Placeholder};

/// An argument of a call, or a value nested in one. Its methods convert it to a Rust type; on a mismatch they report a diagnostic and
/// return `None`.
pub(crate) struct Arg<'c, 'v> {
    pub(crate) session: &'c Session<'c>,
    site: &'c Rc<CallSite>,
    /// The list or dictionary that contains the value.
    parent: Option<&'c Arg<'c, 'v>>,
    step: Step,
    value: Value<'v>,
    /// An example of a valid value.
    example: &'static str,
}

impl<'c, 'v> Arg<'c, 'v> {
    /// The maximum nesting depth of values that are converted to JSON. Without a limit, a list that contains itself would never end.
    const MAX_DEPTH: usize = 64;

    pub(crate) fn new(
        session: &'c Session<'c>,
        site: &'c Rc<CallSite>,
        parameter: &'static ParameterDoc,
        position: usize,
        value: Value<'v>,
    ) -> Self {
        let step = Step::Parameter { name: parameter.name, position };
        Self { session, site, parent: None, step, value, example: parameter.kind }
    }

    fn within<'x>(&'x self, step: Step, value: Value<'v>) -> Arg<'x, 'v>
    where
        'c: 'x,
    {
        Arg { session: self.session, site: self.site, parent: Some(self), step, value, example: "" }
    }

    pub(crate) fn value(&self) -> Value<'v> {
        self.value
    }

    pub(crate) fn location(&self) -> Location {
        let mut steps: Vec<Step> =
            std::iter::successors(Some(self), |arg| arg.parent).map(|arg| arg.step.clone()).collect();
        steps.reverse();
        Location { site: Rc::clone(self.site), steps }
    }

    /// Describes the value in messages: `"replicas"`, `"env" of "PORT"`, `item 2 of "packages"`.
    fn display_name(&self) -> String {
        let of = |arg: &Option<&Arg<'_, '_>>| arg.map_or_else(String::new, |arg| format!(" of {}", arg.display_name()));
        match &self.step {
            Step::Parameter { name, .. } => format!("{name:?}"),
            Step::Named(name) => format!("{name:?}"),
            Step::Positional(at) | Step::Item(at) => format!("item {}{}", at + 1, of(&self.parent)),
            Step::Key(_) | Step::Entry(_) => format!("a key{}", of(&self.parent)),
            Step::Value(key) => format!("{key:?}{}", of(&self.parent)),
        }
    }

    /// True if the value is a placeholder for something that has already been reported.
    fn is_placeholder(&self) -> bool {
        Placeholder::from_value(self.value).is_some()
    }

    /// Reports `message` about the value.
    pub(crate) fn reject<T>(&self, message: impl Into<String>, help: impl Into<Option<String>>) -> Option<T> {
        self.session.report(Report::new(self.location(), message).help(help));
        None
    }

    /// Reports that the value has the wrong type.
    pub(crate) fn mismatch<T>(&self, expected: &str, help: Option<String>) -> Option<T> {
        if self.is_placeholder() {
            return None;
        }
        let forgot = Builtin::from_value(self.value)
            .map(|builtin| format!("{builtin} is a function; call it: {}", builtin.doc().signature()))
            .or(help);
        let message = format!("{} must be {expected}", self.display_name());
        let report = Report::new(self.location(), message).label(format!("this is {}", describe(self.value)));
        self.session.report(report.help(forgot));
        None
    }

    pub(crate) fn text(&self) -> Option<String> {
        if let Some(text) = self.value.unpack_str() {
            return Some(text.to_owned());
        }
        self.mismatch("a string", self.add_quotes_hint())
    }

    /// Returns a hint to put a plain value in quotes.
    pub(crate) fn add_quotes_hint(&self) -> Option<String> {
        let plain = matches!(self.value.get_type(), "int" | "float" | "bool");
        plain.then(|| format!("put it in quotes: \"{}\"", self.value))
    }

    /// Reads a name, such as a service's.
    pub(crate) fn name(&self) -> Option<Name> {
        self.as_name(&self.text()?)
    }

    /// Reads `text` as a name. It is the value or a part of it.
    pub(crate) fn as_name(&self, text: &str) -> Option<Name> {
        Name::new(text).map_err(|error| self.reject::<()>(error.to_string(), name_help(text))).ok()
    }

    /// Reads the name of another service: `db`, or `bank/db` for one of another namespace.
    pub(crate) fn service_name(&self) -> Option<ServiceName> {
        self.as_service_name(&self.text()?)
    }

    /// Reads `text` as the name of a service or job. It is the value or a part of it.
    pub(crate) fn as_service_name(&self, text: &str) -> Option<ServiceName> {
        let help = || if text.contains('/') { None } else { name_help(text) };
        text.parse().map_err(|error: icefield_spec::InvalidName| self.reject::<()>(error.to_string(), help())).ok()
    }

    /// Reads an integer from `min` to `max`. `T` must be able to hold both.
    pub(crate) fn integer<T: TryFrom<i64>>(&self, min: i64, max: i64) -> Option<T> {
        if self.value.get_type() != "int" {
            return self.mismatch("an integer", self.remove_quotes_hint());
        }
        let number = i64::unpack_value(self.value).ok().flatten();
        let bound = match number {
            Some(number) if number < min => format!("at least {min}"),
            None if self.value.to_str().starts_with('-') => format!("at least {min}"),
            Some(number) if number <= max => return T::try_from(number).ok(),
            _ => format!("at most {max}"),
        };
        self.reject(format!("{} must be {bound}", self.display_name()), None)
    }

    /// Returns a hint to remove the quotes around a number.
    fn remove_quotes_hint(&self) -> Option<String> {
        let quoted = self.value.unpack_str().filter(|text| text.trim().parse::<i64>().is_ok());
        quoted.map(|text| format!("without the quotes: {}", text.trim()))
    }

    pub(crate) fn flag(&self) -> Option<bool> {
        self.value.unpack_bool().or_else(|| self.mismatch("True or False", None))
    }

    /// Returns a hint to call a function, if the value is its name or its argument in quotes.
    fn call_hint(&self, expected: &str) -> Option<String> {
        let text = self.value.unpack_str()?;
        let functions = || FUNCTIONS.iter().map(|function| function.doc.name);
        let mut possible = functions().filter(|name| expected.contains(&format!("{name}()")));
        match (possible.clone().find(|name| *name == text), possible.next(), possible.next()) {
            (Some(name), _, _) => Some(format!("without the quotes: {name}()")),
            (None, Some(only), None) => Some(format!("write {only}({text:?})")),
            _ => None,
        }
    }

    /// Reads a string from a fixed set of choices.
    pub(crate) fn choice<T: Copy>(&self, choices: &[(&str, T)]) -> Option<T> {
        let known: Vec<String> = choices.iter().map(|(word, _)| format!("{word:?}")).collect();
        let known = match known.split_last() {
            Some((last, others)) if !others.is_empty() => format!("{} or {last}", others.join(", ")),
            _ => known.concat(),
        };
        let Some(text) = self.value.unpack_str() else { return self.mismatch(&known, None) };
        if let Some((_, choice)) = choices.iter().find(|(word, _)| *word == text) {
            return Some(*choice);
        }
        let words = || choices.iter().map(|(word, _)| *word);
        // Signals, for one, are also called SIGTERM and the like.
        let upper = text.to_ascii_uppercase();
        let longer = || words().find(|word| upper.ends_with(&word.to_ascii_uppercase()));
        let help = nearest(text, words()).or_else(longer).map(|near| format!("did you mean {near:?}?"));
        self.reject(format!("{} must be {known}", self.display_name()), help)
    }

    pub(crate) fn cpu(&self) -> Option<Cpu> {
        self.quantity(str::parse, Cpu::from_number, "an amount of CPU like \"500m\" or 0.5")
    }

    pub(crate) fn bytes(&self) -> Option<Bytes> {
        self.quantity(str::parse, Bytes::from_number, "an amount of memory like \"256MiB\"")
    }

    /// Reads the size of something that holds bytes, such as a volume.
    pub(crate) fn size(&self) -> Option<Bytes> {
        let called = |error: InvalidQuantity| error.with_kind("a size");
        self.quantity(
            |text| text.parse().map_err(called),
            |number| Bytes::from_number(number).map_err(called),
            "a size like \"10GiB\"",
        )
    }

    /// Reads an amount of a resource: an integer, or bytes as text.
    pub(crate) fn amount(&self) -> Option<Amount> {
        let expected = "an integer, or bytes like \"10GiB\"";
        if self.value.get_type() == "int" {
            return self.integer(0, Amount::MAX as i64).map(Amount::Count);
        }
        if self.value.unpack_str().is_none() || self.remove_quotes_hint().is_some() {
            return self.mismatch(expected, self.remove_quotes_hint());
        }
        let parse = |text: &str| text.parse().map_err(|error: InvalidQuantity| error.with_kind("a resource quantity"));
        self.quantity(parse, Bytes::from_number, expected).map(Amount::Bytes)
    }

    pub(crate) fn millis(&self) -> Option<Millis> {
        self.quantity(str::parse, Millis::from_number, "a duration like \"2s\" or \"500ms\"")
    }

    pub(crate) fn nanos(&self) -> Option<Nanos> {
        match self.value.unpack_str() {
            Some(text) => {
                text.parse().map_err(|error: InvalidQuantity| self.reject::<()>(error.to_string(), None)).ok()
            }
            None => self.mismatch("a duration like \"2ms\" or \"50us\"", None),
        }
    }

    fn quantity<T>(
        &self,
        parse: impl Fn(&str) -> Result<T, InvalidQuantity>,
        from_number: impl Fn(f64) -> Result<T, InvalidQuantity>,
        expected: &str,
    ) -> Option<T> {
        let read = if let Some(text) = self.value.unpack_str() {
            parse(text)
        } else if let Some(number) = number(self.value) {
            from_number(number)
        } else {
            return self.mismatch(expected, None);
        };
        read.map_err(|error| self.reject::<()>(error.to_string(), format!("{} is {expected}", self.display_name())))
            .ok()
    }

    /// True if the value is a list or a tuple.
    pub(crate) fn is_list(&self) -> bool {
        UnpackListOrTuple::<Value<'v>>::unpack_value(self.value).ok().flatten().is_some()
    }

    /// Reads a list or tuple, with `read` for each item. All items are read, so that every error is reported.
    pub(crate) fn items<T>(&self, read: impl Fn(&Arg<'_, 'v>) -> Option<T>) -> Option<Vec<T>> {
        let Some(list) = UnpackListOrTuple::<Value<'v>>::unpack_value(self.value).ok().flatten() else {
            let lonely = self.value.unpack_str().is_some() || ComponentRef::from_value(self.value).is_some();
            return self.mismatch("a list", lonely.then(|| format!("put it in brackets: [{}]", self.value.to_repr())));
        };
        let items = list.items.into_iter().enumerate();
        all(items.map(|(at, value)| read(&self.within(Step::Item(at), value))))
    }

    /// Reads a dictionary with string keys, calling `read` for each value.
    pub(crate) fn entries<T>(&self, read: impl Fn(&str, &Arg<'_, 'v>) -> Option<T>) -> Option<Vec<(String, T)>> {
        let Some(dict) = DictRef::from_value(self.value) else {
            let example = if self.example.is_empty() { "{\"key\": \"value\"}" } else { self.example };
            return self.mismatch("a dictionary", Some(format!("write it like {example}")));
        };
        let entries: Vec<(Value<'v>, Value<'v>)> = dict.iter().collect();
        drop(dict);
        all(entries.into_iter().enumerate().map(|(at, (key, value))| {
            let Some(text) = key.unpack_str() else {
                let step = Step::Entry(at);
                let help = match self.step {
                    Step::Parameter { name: "ports" | "publish", .. } => {
                        format!("a key is the name of a port: {}", self.example)
                    }
                    _ => format!("put it in quotes: \"{key}\""),
                };
                return self.within(step, key).mismatch("a string", Some(help));
            };
            let entry = read(text, &self.within(Step::Value(text.to_owned()), value))?;
            Some((text.to_owned(), entry))
        }))
    }

    /// Returns the key of this dictionary entry, to report errors in the key itself.
    pub(crate) fn key<'x>(&'x self, key: &str) -> Arg<'x, 'v> {
        match self.parent {
            Some(parent) => parent.within(Step::Key(key.to_owned()), self.value),
            None => self.within(Step::Key(key.to_owned()), self.value),
        }
    }

    pub(crate) fn is_component(&self) -> bool {
        ComponentRef::from_value(self.value).is_some()
    }

    /// Reads a component, which another builtin made. `expected` says which functions are allowed.
    pub(crate) fn component<T>(&self, expected: &str, pick: impl FnOnce(Component) -> Option<T>) -> Option<T> {
        let found = ComponentRef::from_value(self.value).and_then(|component| self.session.component(component.number));
        match found.and_then(|(component, _)| pick(component)) {
            Some(picked) => Some(picked),
            None => {
                let number = if expected.ends_with("number") { self.remove_quotes_hint() } else { None };
                self.mismatch(expected, number.or_else(|| self.call_hint(expected)))
            }
        }
    }

    /// Reads any value that can be written as JSON.
    pub(crate) fn json(&self) -> Option<Json> {
        self.json_within(0, &|_| None)
    }

    /// Reads a value like [`Self::json`]. `special` gives the text for values that are not JSON themselves.
    pub(crate) fn json_with(&self, special: &impl Fn(&Arg<'_, 'v>) -> Option<Option<String>>) -> Option<Json> {
        self.json_within(0, special)
    }

    fn json_within(&self, depth: usize, special: &impl Fn(&Arg<'_, 'v>) -> Option<Option<String>>) -> Option<Json> {
        let value = self.value;
        if let Some(text) = special(self) {
            return text.map(Json::String);
        }
        if depth > Self::MAX_DEPTH {
            return self.reject(format!("{} nests too deeply", self.display_name()), None);
        }
        if value.is_none() {
            return Some(Json::Null);
        }
        if let Some(flag) = value.unpack_bool() {
            return Some(Json::Bool(flag));
        }
        if let Some(number) = i64::unpack_value(value).ok().flatten() {
            return Some(Json::from(number));
        }
        if let Some(number) = number(value)
            && value.get_type() == "float"
        {
            let number = serde_json::Number::from_f64(number).map(Json::Number);
            return number.or_else(|| self.reject(format!("{} is not a finite number", self.display_name()), None));
        }
        if let Some(text) = value.unpack_str() {
            return Some(Json::String(text.to_owned()));
        }
        if self.is_list() {
            return self.items(|item| item.json_within(depth + 1, special)).map(Json::Array);
        }
        if DictRef::from_value(value).is_some() {
            let entries = self.entries(|_, entry| entry.json_within(depth + 1, special))?;
            return Some(Json::Object(entries.into_iter().collect::<Map<_, _>>()));
        }
        self.mismatch("a string, a number, True, False, None, a list or a dictionary", None)
    }
}

/// Collects all results of `read`, or returns `None` if any of them is missing. All values are read, so that every
/// error is reported.
fn all<T>(read: impl Iterator<Item = Option<T>>) -> Option<Vec<T>> {
    let read: Vec<Option<T>> = read.collect();
    read.into_iter().collect()
}

fn number(value: Value<'_>) -> Option<f64> {
    if let Some(float) = value.downcast_ref::<StarlarkFloat>() {
        return Some(float.0);
    }
    if value.unpack_bool().is_some() {
        return None;
    }
    i64::unpack_value(value).ok().flatten().map(|number| number as f64)
}

/// Describes a value for error messages.
fn describe(value: Value<'_>) -> String {
    if let Some(component) = ComponentRef::from_value(value) {
        return component.to_string();
    }
    match value.get_type() {
        "NoneType" => "None".into(),
        "string" => "a string".into(),
        "int" => "an integer".into(),
        "float" if number(value).is_some_and(|number| !number.is_finite()) => format!("{value}, which is not a number"),
        "float" => "a float".into(),
        "bool" => value.to_str(),
        "dict" => "a dictionary".into(),
        other => format!("a {other}"),
    }
}

/// Suggests a valid name that is similar to `text`.
fn name_help(text: &str) -> Option<String> {
    let mapped: String = text
        .chars()
        .take(Name::MAX_LEN)
        .map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' })
        .collect();
    let name = mapped.trim_matches('-');
    Name::new(name).ok().map(|name| format!("try {:?}", name.as_str()))
}
