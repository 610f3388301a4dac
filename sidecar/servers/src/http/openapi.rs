//! Makes the OpenAPI document from the descriptions of the routes and the types that they name.

use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, Transform};
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};
use tidings::access::Operation;

use crate::interface::json_schema::{make_non_null, make_plain};
use crate::interface::route::{Field, MakeSchema, Route, RouteResponse};
use crate::operations::DEFINITIONS;

/// Collects the named types. A field with a default is optional in an input, but present in an output.
struct Types {
    inputs: SchemaGenerator,
    outputs: SchemaGenerator,
}

pub(super) fn text(routes: &[Route]) -> String {
    serde_json::to_string_pretty(&document(routes)).expect("a JSON value can be written") + "\n"
}

fn document(routes: &[Route]) -> Value {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    let mut types = Types {
        inputs: settings.clone().for_deserialize().into_generator(),
        outputs: settings.for_serialize().into_generator(),
    };
    let mut document: Value =
        serde_json::from_str(include_str!("openapi_head.json")).expect("the file is JSON");
    for route in routes {
        document["paths"][route.path][route.method.to_lowercase()] = types.operation(route);
    }
    for response in shared_refusals() {
        document["components"]["responses"][&response.status] = types.response(&response);
    }
    // The types of the SDKs come from this document, and some answers reach only NATS clients.
    for definition in DEFINITIONS.iter() {
        types.output(definition.answer);
    }
    document["components"]["schemas"] = types.into_schemas().into();
    document.sort_all_objects();
    document
}

/// Returns the refusals that many routes have, with their names in place of a status.
fn shared_refusals() -> Vec<RouteResponse> {
    Route::default()
        .refuses("BadRequest", "A parameter or header is invalid.")
        .refuses(
            "Unauthorized",
            "The node has identities, and the credentials are missing or match none of them.",
        )
        .header::<String>("WWW-Authenticate", "Offers `Basic` and `Bearer`.")
        .refuses(
            "Forbidden",
            "The caller's role does not allow the request, or the request comes from a web page \
             that may not send it.",
        )
        .refuses(
            "Unavailable",
            "The node cannot serve the request now, for example because it is busy or still \
             waits for a required policy.",
        )
        .refuses(
            "Other",
            "Every route can also answer 403 to a web page of another site, 405 for an \
             unsupported method, 421 for a host name that a node on loopback does not accept, and \
             503 when all connections are busy.",
        )
        .responses
}

impl Types {
    fn operation(&mut self, route: &Route) -> Value {
        let mut operation =
            json!({ "operationId": route.id, "tags": [route.tag], "summary": route.summary });
        let queries: Vec<_> = route
            .queries
            .iter()
            .map(|query| self.input(*query))
            .collect();
        let of_query = || queries.first()?["description"].as_str();
        if let Some(description) = route.description.or_else(of_query) {
            operation["description"] = description.into();
        }
        let parameters = self.parameters(route, &queries);
        let mut shared = vec![("default", "Other")];
        if !parameters.is_empty() || route.body.is_some() {
            shared.push(("400", "BadRequest"));
        }
        if !parameters.is_empty() {
            operation["parameters"] = parameters.into();
        }
        if let Some(Field {
            name,
            description,
            schema,
        }) = route.body
        {
            operation["requestBody"] = json!({
                "description": description,
                "required": name == "application/json",
                "content": { name: { "schema": self.input(schema) } },
            });
        }
        if Operation::of_route(route.method, route.path).is_some_and(|row| row.is_public) {
            operation["security"] = json!([]);
        } else {
            shared.extend([
                ("401", "Unauthorized"),
                ("403", "Forbidden"),
                ("503", "Unavailable"),
            ]);
        }
        for (status, name) in shared {
            operation["responses"][status]["$ref"] =
                format!("#/components/responses/{name}").into();
        }
        for response in &route.responses {
            operation["responses"][&response.status] = self.response(response);
        }
        operation
    }

    fn parameters(&mut self, route: &Route, queries: &[Value]) -> Vec<Value> {
        let mut parameters = Vec::new();
        let mut add = |name: &str, place, is_required, description: Value, schema: Value| {
            let is_in_path = route.has_in_path(name);
            parameters.push(json!({
                "name": name,
                "in": if is_in_path { "path" } else { place },
                "required": is_in_path || is_required,
                "description": description,
                "schema": schema,
            }));
        };
        for query in queries {
            let properties = query["properties"].as_object().into_iter().flatten();
            for (name, schema) in properties.filter(|(name, _)| route.hidden != Some(name)) {
                let mut schema = schema.as_object().cloned().unwrap_or_default();
                make_non_null(&mut schema);
                let description = schema.remove("description").unwrap_or_default();
                add(
                    name,
                    "query",
                    is_listed(&query["required"], name),
                    description,
                    schema.into(),
                );
            }
        }
        for field in &route.parameters {
            add(
                field.name,
                "header",
                false,
                field.description.into(),
                self.input(field.schema),
            );
        }
        parameters
    }

    fn response(&mut self, response: &RouteResponse) -> Value {
        let mut described = json!({ "description": response.description });
        for header in &response.headers {
            described["headers"][header.name] =
                json!({ "description": header.description, "schema": self.output(header.schema) });
        }
        for (media_type, schema) in &response.contents {
            described["content"][media_type]["schema"] = self.output(*schema);
        }
        for (name, schema) in &response.events {
            let stream = &mut described["content"]["text/event-stream"];
            stream["schema"]["type"] = "string".into();
            stream["x-events"][name] = self.output(*schema);
        }
        described
    }

    fn input(&mut self, make: MakeSchema) -> Value {
        rewritten(make(&mut self.inputs).into(), make_plain)
    }

    fn output(&mut self, make: MakeSchema) -> Value {
        rewritten(make(&mut self.outputs).into(), make_plain_output)
    }

    fn into_schemas(mut self) -> Map<String, Value> {
        let mut schemas = Map::new();
        for (name, schema) in self.inputs.take_definitions(false) {
            schemas.insert(name, rewritten(schema, make_plain));
        }
        for (name, schema) in self.outputs.take_definitions(false) {
            let mut schema = rewritten(schema, make_plain_output);
            name_events(&mut schema, &mut schemas);
            schemas.insert(name, schema);
        }
        schemas
    }
}

/// Applies `rewrite` to a schema and to all schemas within it.
fn rewritten(mut json: Value, rewrite: fn(&mut Map<String, Value>)) -> Value {
    let rewrite_part = |part: &mut Schema| part.as_object_mut().into_iter().for_each(rewrite);
    if let Ok(schema) = (&mut json).try_into() {
        RecursiveTransform(rewrite_part).transform(schema);
    }
    json
}

/// An answer leaves out an optional field without a value, so that field is never null.
fn make_plain_output(schema: &mut Map<String, Value>) {
    make_plain(schema);
    schema.remove("default");
    // Later versions may add fields.
    schema.retain(|keyword, value| keyword != "additionalProperties" || *value != false);
    let required = schema.get("required").cloned().unwrap_or_default();
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (name, property) in properties.into_iter().flatten() {
        if let Value::Object(property) = property
            && !is_listed(&required, name)
        {
            make_non_null(property);
        }
    }
}

/// Moves each case of an enum of events that has a title into a named type, so that generated clients
/// have a class for it. Cases with the same title share one type.
fn name_events(schema: &mut Value, schemas: &mut Map<String, Value>) {
    let Some(Value::Array(cases)) = schema.get_mut("oneOf") else {
        return;
    };
    for case in &mut *cases {
        let Some(Value::String(title)) = case.as_object_mut().and_then(|case| case.remove("title"))
        else {
            continue;
        };
        let mut named = std::mem::replace(
            case,
            json!({ "$ref": format!("#/components/schemas/{title}") }),
        );
        // Generators ignore the keywords beside a reference, and take `allOf` with one entry for an alias.
        if let Some(base) = named.as_object_mut().and_then(|named| named.remove("$ref")) {
            named["allOf"] = json!([{ "$ref": base }, { "type": "object" }]);
        }
        if let Some(earlier) = schemas.get(&title) {
            let names = [earlier, &named].map(|case| &case["properties"]["event"]["const"]);
            named["properties"]["event"] = json!({ "type": "string", "enum": names });
        }
        schemas.insert(title, named);
    }
    cases.dedup();
}

fn is_listed(list: &Value, name: &str) -> bool {
    list.as_array()
        .into_iter()
        .flatten()
        .any(|item| item == name)
}
