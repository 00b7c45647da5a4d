use schemars::{SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value, json};

use crate::operations::OPERATIONS;
use crate::protocol::operation::BodySchema;
use crate::{Access, BodySize, ErrorBody, IdempotencyKey, Operation};

/// Returns the OpenAPI 3.1 document of the API. It is generated from [`OPERATIONS`] and the types on the wire.
pub fn openapi() -> Value {
    let mut generator = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .into_generator();
    let mut paths: Map<String, Value> = Map::new();
    for operation in OPERATIONS {
        let path = paths.entry(operation.path).or_insert_with(|| json!({}));
        path[operation.method.as_str().to_ascii_lowercase()] = describe(operation, &mut generator);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Icefield",
            "version": crate::SCHEMA.to_string(),
            "description": "The HTTP API that every Icefield server serves. A server that is not the leader forwards requests to it.",
            "license": { "name": "Apache-2.0 OR MIT" },
        },
        "paths": paths,
        "components": {
            "schemas": generator.take_definitions(true),
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer", "description": "The bearer token of a user or an API client." },
                "certificate": { "type": "mutualTLS", "description": "The mTLS client certificate of a node or a server." },
            },
        },
    })
}

fn describe(operation: &Operation, generator: &mut SchemaGenerator) -> Value {
    let parameter = |name: &str, place: &str, description: &str| {
        json!({
            "name": name,
            "in": place,
            "required": place == "path",
            "description": description,
            "schema": { "type": "string" },
        })
    };
    let in_path = operation.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<Value> = in_path.map(|name| parameter(name, "path", path_help(name))).collect();
    parameters.extend(operation.query.iter().map(|(name, description)| parameter(name, "query", description)));
    if operation.is_write {
        let description = "Identifies a request across retries: it is executed once, and every retry gets the first response. A key is kept for ten \
         minutes, or until 65536 newer keys evict it.";
        parameters.push(parameter(IdempotencyKey::HEADER, "header", description));
    }
    let mut json_body = |schema: BodySchema| json!({ "application/json": { "schema": schema(generator) } });
    let content = match operation.response {
        Some(schema) => json_body(schema),
        None => json!({ "text/plain": { "schema": { "type": "string" } } }),
    };
    let mut described = json!({
        "operationId": operation.id,
        "summary": operation.summary,
        "parameters": parameters,
        "responses": {
            "200": { "description": "Done.", "content": content },
            "default": {
                "description": "The request failed.",
                "content": json_body(SchemaGenerator::subschema_for::<ErrorBody>),
            },
        },
    });
    described["security"] = match operation.access {
        Access::Anyone => json!([]),
        Access::Node | Access::Machine | Access::Server => json!([{ "certificate": [] }]),
        Access::Known | Access::NodeOrAdmin => json!([{ "token": [] }, { "certificate": [] }]),
        Access::Viewer | Access::ClusterViewer | Access::Deployer | Access::ClusterDeployer | Access::Admin => {
            json!([{ "token": [] }])
        }
    };
    described["x-icefield-access"] = operation.access.as_str().into();
    if let Some(request) = operation.request {
        described["requestBody"] = json!({ "required": true, "content": json_body(request) });
    } else if operation.body == BodySize::Part {
        described["requestBody"] = json!({ "required": true, "content": { "application/octet-stream": {} } });
    }
    described
}

/// Describes a parameter of a path.
fn path_help(name: &str) -> &'static str {
    match name {
        "service" | "job" => "The service or job name: `web`, or `shop.web` in the namespace `shop`.",
        _ => "The name or number of the resource.",
    }
}
