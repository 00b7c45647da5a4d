//! The config edits that `auto(mode = "recommend")` proposes.

use icefield_api::{Forecast, Sizing};
use icefield_client::{Client, ClientError};
use icefield_command::client::NO_WAIT;
use icefield_lang::Edit;
use icefield_spec::{Autosize, ServiceName, StackName};

/// The maximum number of services that get a replica recommendation. Each costs a request.
const MAX_FORECASTS: usize = 20;

/// Returns the recommendations for a stack's services.
pub(super) async fn recommended(client: &Client, stack: Option<&StackName>) -> Result<Vec<Edit>, ClientError> {
    let (Some(spec), mut edits) = (client.spec().await?, Vec::new()) else { return Ok(Vec::new()) };
    let own = || spec.services.iter().filter(|(name, _)| spec.declared_by.get(*name) == stack);
    let sized: Vec<_> = own().filter_map(|(name, service)| Some((name, service.unit.autosize?))).collect();
    if !sized.is_empty() {
        let status = client.status(None, NO_WAIT).await?;
        let size_of = |name: &ServiceName| status.services.iter().find(|service| service.name == *name)?.size.as_ref();
        edits.extend(sized.into_iter().filter_map(|(name, auto)| sizes(name, auto, size_of(name)?)).flatten());
    }
    let counted = own().filter(|(_, service)| service.autoscale.as_ref().is_some_and(|auto| auto.recommend));
    for (name, _) in counted.take(MAX_FORECASTS) {
        edits.extend(replicas(&client.forecast(name).await?));
    }
    Ok(edits)
}

fn edit(service: &ServiceName, parameter: &'static str, argument: &'static str, value: String) -> Edit {
    Edit::Auto { service: service.name().to_owned(), parameter, argument, value }
}

/// Returns the recommended sizes that differ from the declared ones by more than 20%. Requires metrics for 90% of a day.
fn sizes(service: &ServiceName, auto: Autosize, size: &Sizing) -> Option<impl Iterator<Item = Edit> + use<>> {
    let asked = size.requested;
    let proposed = size.proposed?;
    if size.measured < auto.day * 9 / 10 {
        return None;
    }
    let differs = |asked: u64, proposed: u64| asked.abs_diff(proposed) > asked / 5;
    let cpu = auto.cpu.filter(|bounds| bounds.recommend).map(|bounds| bounds.clamp(proposed.cpu));
    let cpu = cpu.filter(|cpu| differs(asked.cpu.millis(), cpu.millis())).map(|cpu| ("cpu", cpu.to_string()));
    let memory = auto.memory.filter(|bounds| bounds.recommend).map(|bounds| bounds.clamp(proposed.memory));
    let memory =
        memory.filter(|memory| differs(asked.memory.get(), memory.get())).map(|memory| ("memory", memory.to_string()));
    let edits = [cpu, memory]
        .map(|change| change.map(|(parameter, value)| edit(service, parameter, "start", format!("\"{value}\""))));
    Some(edits.into_iter().flatten())
}

/// Returns the replica count for the last day's peak load. Requires metrics for 90% of that day. Code review is too slow to track the
/// current load.
fn replicas(forecast: &Forecast) -> Option<Edit> {
    let needs = || forecast.past.iter().filter_map(|past| past.need);
    let peak = needs().reduce(f32::max)?;
    if needs().count() < forecast.past.len() * 9 / 10 {
        return None;
    }
    let replicas = (peak.ceil() as u32).min(forecast.autoscale.max).max(1);
    (replicas != forecast.replicas).then(|| edit(&forecast.service, "replicas", "min", replicas.to_string()))
}
