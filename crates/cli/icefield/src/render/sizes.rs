use icefield_api::Sizing;
use icefield_spec::{ServiceName, Size};

use crate::render::{Table, amount, count};

/// Returns a line for each service, with the requested, used and recommended CPU and memory per replica.
pub(crate) fn sizes<'a>(services: impl IntoIterator<Item = (&'a ServiceName, &'a Sizing)>) -> String {
    let mut services = services.into_iter().peekable();
    if services.peek().is_none() {
        return String::new();
    }
    let mut table = Table::new(["SIZE OF", "CPU", "USED", "PROPOSED", "MEMORY", "USED", "PROPOSED", "NOTE"]);
    for (name, size) in services {
        let cpu = |size: Option<Size>| size.map_or("-".to_owned(), |size| size.cpu.to_string());
        let memory = |size: Option<Size>| size.map_or("-".to_owned(), |size| amount(size.memory));
        let marked = |text: String, is_auto: bool| if is_auto { text + " auto" } else { text };
        table.row([
            name.to_string(),
            marked(cpu(Some(size.requested)), size.max_cpu.is_some()),
            cpu(size.used),
            cpu(size.proposed),
            marked(memory(Some(size.requested)), size.max_memory.is_some()),
            memory(size.used),
            memory(size.proposed),
            note(size),
        ]);
    }
    table.render()
}

fn note(size: &Sizing) -> String {
    let notes = [
        (size.waiting > 0).then(|| {
            format!(
                "{} not resized yet: waiting for capacity, quota or other restarts",
                count(size.waiting.into(), "replica")
            )
        }),
        (size.max_cpu == Some(size.requested.cpu)).then(|| "cpu is at its max".to_owned()),
        (size.max_memory == Some(size.requested.memory)).then(|| "memory is at its max".to_owned()),
        size.killed.then(|| "recently OOM-killed".to_owned()),
        Some(if size.used.is_some() {
            format!("measured for {}", size.measured)
        } else {
            "not measured yet".to_owned()
        }),
    ];
    notes.into_iter().flatten().collect::<Vec<_>>().join("; ")
}
