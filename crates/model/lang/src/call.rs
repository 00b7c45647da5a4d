use std::rc::Rc;

use icefield_spec::nearest;
use starlark::eval::{Arguments, Evaluator};
use starlark::values::dict::DictRef;
use starlark::values::list::ListRef;
use starlark::values::{Heap, Value};

use crate::arg::Arg;
use crate::call_site::{CallSite, Location, Step};
use crate::docs::{FunctionDoc, ParameterDoc};
use crate::functions::{Function, Outcome, SERVICE};
use crate::reference::ReferenceValue;
use crate::report::Report;
use crate::session::Session;
use crate::value::{ComponentRef, Extra, Placeholder};

/// A call of one of the language's functions.
pub(crate) struct Call<'c, 'v> {
    pub(crate) session: &'c Session<'c>,
    pub(crate) doc: &'static FunctionDoc,
    pub(crate) site: Rc<CallSite>,
    /// The value given for each parameter, in the order of the documentation.
    given: Vec<Option<Value<'v>>>,
    /// The parameters whose value is invalid or missing, which has already been reported.
    pub(crate) broken: Vec<&'static str>,
    /// The calls that made the given components, by parameter.
    pub(crate) component_sites: Vec<(&'static str, Rc<CallSite>)>,
    /// True if there were too many positional arguments. A value that seems to be missing was probably among them.
    has_extra_positional: bool,
}

/// Calls `function` for the interpreter. Fails only if the interpreter itself cannot make sense of the call.
pub(crate) fn invoke<'v>(
    function: &'static Function,
    args: &Arguments<'v, '_>,
    eval: &mut Evaluator<'v, '_, '_>,
) -> starlark::Result<Value<'v>> {
    let heap = eval.heap();
    let extra = eval.extra.and_then(|extra| extra.downcast_ref::<Extra<'_>>());
    let (Some(extra), Some(site)) = (extra, CallSite::current(eval)) else { return Ok(Placeholder::alloc(heap)) };
    let mut call = Call {
        session: extra.session,
        doc: &function.doc,
        site,
        given: vec![None; function.doc.parameters.len()],
        broken: Vec::new(),
        component_sites: Vec::new(),
        has_extra_positional: false,
    };
    call.bind(args, heap)?;
    Ok(match (function.call)(&mut call) {
        Outcome::Nothing => Value::new_none(),
        Outcome::Invalid => Placeholder::alloc(heap),
        Outcome::Text(text) => heap.alloc(text),
        Outcome::Integer(number) => heap.alloc(number),
        Outcome::Float(number) => heap.alloc(number),
        Outcome::Flag(flag) => Value::new_bool(flag),
        Outcome::Given(value) => value,
        Outcome::Reference(reference) => {
            call.session.has_references.set(true);
            ReferenceValue::alloc(&reference, heap)
        }
        Outcome::Component(component) => {
            let number = call.session.store(component, Rc::clone(&call.site));
            heap.alloc(ComponentRef { number, function: function.number() })
        }
    })
}

impl<'c, 'v> Call<'c, 'v> {
    /// Returns `value`, or `None` if an argument of this call was invalid or missing.
    pub(crate) fn if_valid<T>(&self, value: Option<T>) -> Option<T> {
        if self.broken.is_empty() { value } else { None }
    }

    /// Assigns the arguments to parameters, and reports arguments that match no parameter.
    fn bind(&mut self, args: &Arguments<'v, '_>, heap: Heap<'v>) -> starlark::Result<()> {
        for (at, value) in args.positions(heap)?.enumerate() {
            match self.doc.parameters.get(at).filter(|parameter| parameter.positional) {
                Some(_) => self.given[at] = Some(value),
                None => {
                    self.has_extra_positional = true;
                    self.report_extra(at);
                }
            }
        }
        for (name, value) in args.names_map()? {
            let name = name.as_str();
            match self.doc.parameters.iter().position(|parameter| parameter.name == name) {
                Some(at) if self.given[at].is_none() => self.given[at] = Some(value),
                Some(_) => {
                    let message = format!("{name:?} is given twice");
                    let report = Report::new(self.location(Step::Named(name.into())), message);
                    self.session.report(report.label("already passed as the first argument"));
                }
                None => self.report_unknown(name),
            }
        }
        Ok(())
    }

    fn report_extra(&self, at: usize) {
        let positional: Vec<&str> = self
            .doc
            .parameters
            .iter()
            .filter(|parameter| parameter.positional)
            .map(|parameter| parameter.name)
            .collect();
        let help = match self.doc.parameters.get(at) {
            Some(parameter) => format!("pass it as a keyword argument, like {} = …", parameter.name),
            None => format!("write {}", self.doc.signature()),
        };
        let message = match positional.as_slice() {
            [] => format!("{}() takes no positional arguments", self.doc.name),
            [one] => format!("{}() takes only {one:?} by position", self.doc.name),
            some => format!("{}() takes only {some:?} by position", self.doc.name),
        };
        let label = "too many positional arguments";
        self.session.report(Report::new(self.location(Step::Positional(at)), message).label(label).help(help));
    }

    fn report_unknown(&self, name: &str) {
        let known = self.doc.parameters.iter().map(|parameter| parameter.name);
        let is_of_service = SERVICE.doc.parameters.iter().any(|parameter| parameter.name == name);
        let help = match nearest(name, known.clone()) {
            _ if ["service", "job"].contains(&self.doc.name)
                && let Some(hint) = crate::other_tools::argument_hint(name) =>
            {
                hint.to_owned()
            }
            _ if name == "time" && ["node", "pool"].contains(&self.doc.name) => {
                "time is an argument of base()".to_owned()
            }
            _ if name == "backup" && ["nfs", "rbd"].contains(&self.doc.name) => {
                "only a local volume() is backed up; back up this one on its storage servers".to_owned()
            }
            _ if name == "backup" && ["service", "job"].contains(&self.doc.name) => {
                "backup is an argument of volume()".to_owned()
            }
            _ if is_of_service && ["container", "microvm"].contains(&self.doc.name) => {
                format!("{name} is an argument of service()")
            }
            Some(near) => format!("did you mean {near:?}?"),
            None => format!("{}() accepts {}", self.doc.name, known.collect::<Vec<_>>().join(", ")),
        };
        let report = Report::new(self.location(Step::Named(name.into())), format!("unknown argument {name:?}"));
        self.session.report(report.label(format!("{}() has no such argument", self.doc.name)).help(help));
    }

    /// Reports the parameter `name` if it has no value. This is for parameters that only some calls need.
    pub(crate) fn require(&mut self, name: &'static str) {
        let parameter = self.doc.parameters.iter().find(|parameter| parameter.name == name);
        if let Some(parameter) = parameter
            && !self.has(name)
        {
            self.broken.push(name);
            if !self.has_extra_positional {
                self.report_missing(parameter);
            }
        }
    }

    /// True if the parameter `name` has a value other than `None`.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.given(name).is_some_and(|value| !value.is_none())
    }

    fn report_missing(&self, parameter: &ParameterDoc) {
        let function = self.doc.name;
        let name = parameter.name;
        let report = Report::new(Location::callee(&self.site), format!("{function}() needs {name:?}"));
        let report = report.label(format!("{name:?} is missing"));
        self.session.report(report.help(format!("add {name} = {}", parameter.kind)));
    }

    /// Returns the location of the argument for the parameter `name`.
    pub(crate) fn step(&self, name: &'static str) -> Step {
        let position = self.doc.parameters.iter().position(|parameter| parameter.name == name);
        Step::Parameter { name, position: position.unwrap_or_default() }
    }

    pub(crate) fn location(&self, step: Step) -> Location {
        Location::at(&self.site, step)
    }

    /// Reads the value of the parameter `name` with `read`. Returns `None` if there is no valid value. An invalid
    /// value, or a missing one that is required, is reported and recorded in `broken`.
    pub(crate) fn field<T>(&mut self, name: &'static str, read: impl FnOnce(&Arg<'_, 'v>) -> Option<T>) -> Option<T> {
        let position = self.doc.parameters.iter().position(|parameter| parameter.name == name)?;
        let parameter = &self.doc.parameters[position];
        let value = self.given[position].filter(|value| parameter.default.is_none() || !value.is_none());
        let Some(value) = value else {
            if parameter.default.is_none() {
                self.broken.push(name);
                if !self.has_extra_positional {
                    self.report_missing(parameter);
                }
            }
            return None;
        };
        self.record_components(name, value);
        let arg = Arg::new(self.session, &self.site, parameter, position, value);
        let read = read(&arg);
        if read.is_none() {
            self.broken.push(name);
        }
        read
    }

    /// Returns the value of the parameter `name` without any checks.
    pub(crate) fn given(&self, name: &str) -> Option<Value<'v>> {
        self.given[self.doc.parameters.iter().position(|parameter| parameter.name == name)?]
    }

    /// True if a value was given for any parameter that is not among `names`.
    pub(crate) fn has_args_other_than(&self, names: &[&str]) -> bool {
        let others = self.doc.parameters.iter().zip(&self.given).filter(|(other, _)| !names.contains(&other.name));
        others.into_iter().any(|(_, given)| given.is_some())
    }

    /// Reads a value like [`Self::field`], but returns `default` if there is no valid value.
    pub(crate) fn field_or<T>(
        &mut self,
        name: &'static str,
        default: T,
        read: impl FnOnce(&Arg<'_, 'v>) -> Option<T>,
    ) -> T {
        self.field(name, read).unwrap_or(default)
    }

    /// Records the calls that made `value`, or the values in it.
    fn record_components(&mut self, name: &'static str, value: Value<'v>) {
        let list = ListRef::from_value(value).map_or(&[][..], |list| list.content());
        let dict: Vec<Value<'v>> = DictRef::from_value(value).map_or(Vec::new(), |dict| dict.values().collect());
        for value in std::iter::once(value).chain(list.iter().copied()).chain(dict) {
            if let Some(component) = ComponentRef::from_value(value)
                && let Some((_, site)) = self.session.component(component.number)
            {
                self.component_sites.push((name, site));
            }
        }
    }
}
