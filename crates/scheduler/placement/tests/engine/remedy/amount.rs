//! Amounts of resources, as they are written in fixes.

use std::collections::BTreeMap;

use icefield_spec::{Amount, Bytes, Cpu};

/// Parses `text` as an amount: a plain number, or bytes.
pub(super) fn read(text: &str) -> Amount {
    text.parse().map(Amount::Count).unwrap_or_else(|_| Amount::Bytes(text.parse().unwrap()))
}

/// Changes the amount of the resource `what`, in something that has CPU, memory and other resources.
pub(super) fn change(
    (cpu, memory, others): (&mut Cpu, &mut Bytes, &mut BTreeMap<String, Amount>),
    what: &str,
    change: impl FnOnce(u64) -> u64,
) {
    match what {
        "cpu" => *cpu = Cpu::from_millis(change(cpu.millis())),
        "memory" => *memory = Bytes::new(change(memory.get())),
        other => {
            let before = others.get(other).copied().unwrap_or(Amount::Count(0));
            others.insert(other.to_owned(), before.with_value(change(before.get())));
        }
    }
}

/// Parses `text` in the unit of the resource `what`.
pub(super) fn of(what: &str, text: &str) -> u64 {
    match what {
        "cpu" => text.parse::<Cpu>().unwrap().millis(),
        "memory" => text.parse::<Bytes>().unwrap().get(),
        _ => read(text).get(),
    }
}
