//! The description of an HTTP route. The router and the OpenAPI document are both made from it.

use std::collections::BTreeSet;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;
use serde_json::{Map, Value};

pub(crate) type MakeSchema = fn(&mut SchemaGenerator) -> Schema;

/// A route. The document adds the refusals that all routes share.
#[derive(Debug, Clone, Default)]
pub(crate) struct Route {
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
    pub(crate) tag: &'static str,
    /// The name of the route in generated clients.
    pub(crate) id: &'static str,
    pub(crate) summary: &'static str,
    /// By default, this is the comment of the first query.
    pub(crate) description: Option<&'static str>,
    /// Structs whose fields are parameters: in the path if that names them, and otherwise in the query.
    pub(crate) queries: Vec<MakeSchema>,
    /// A field of the queries that is not a parameter.
    pub(crate) hidden: Option<&'static str>,
    /// Structs with query parameters that the route accepts, but that the document leaves out.
    pub(crate) unlisted: Vec<MakeSchema>,
    /// Whether the route ignores unknown query parameters, instead of refusing them.
    pub(crate) is_lenient: bool,
    /// Further parameters: in the path if that names them, and otherwise in headers.
    pub(crate) parameters: Vec<Field>,
    /// The body, named by its media type.
    pub(crate) body: Option<Field>,
    pub(crate) responses: Vec<RouteResponse>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) schema: MakeSchema,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct RouteResponse {
    pub(crate) status: String,
    pub(crate) description: &'static str,
    pub(crate) headers: Vec<Field>,
    /// The schema for each media type.
    pub(crate) contents: Vec<(&'static str, MakeSchema)>,
    /// The schema for the data of each server-sent event.
    pub(crate) events: Vec<(&'static str, MakeSchema)>,
}

/// A refusal.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Error")]
pub(crate) struct ErrorBody {
    /// The problem, described for people.
    pub(crate) error: String,
    /// For most refusals that concern jobs, claims or streams: the kind of problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = CODES))]
    pub(crate) code: Option<&'static str>,
}

const CODES: &[&str] = &[
    "invalid",
    "schema",
    "denied",
    "unknown",
    "no_history",
    "clock",
    "state",
    "stopped",
    "too_large",
    "rate",
    "full",
    "busy",
    "unreachable",
    "unavailable",
    "ended",
    "draining",
    "too_few_nodes",
    "taken",
    "superseded",
    "expired",
    "written",
];

impl Route {
    /// Begins the description of a route such as `GET /v1/nodes`.
    pub(crate) fn new(
        name: &'static str,
        tag: &'static str,
        id: &'static str,
        summary: &'static str,
    ) -> Self {
        let (method, path) = name
            .split_once(' ')
            .expect("a route has a method and a path");
        Self {
            method,
            path,
            tag,
            id,
            summary,
            ..Self::default()
        }
    }

    pub(crate) fn describe(mut self, description: &'static str) -> Self {
        self.description = Some(description);
        self
    }

    pub(crate) fn query<Q: JsonSchema>(mut self) -> Self {
        self.queries.push(Q::json_schema);
        self
    }

    pub(crate) fn unlisted_query<Q: JsonSchema>(mut self) -> Self {
        self.unlisted.push(Q::json_schema);
        self
    }

    /// For routes that NATS defines, whose tools send parameters that mean nothing here.
    pub(crate) fn lenient(mut self) -> Self {
        self.is_lenient = true;
        self
    }

    /// Returns the names of all query parameters that the route accepts.
    pub(crate) fn query_names(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for query in self.queries.iter().chain(&self.unlisted) {
            let schema = query(&mut SchemaGenerator::default());
            let fields = schema.get("properties").and_then(Value::as_object);
            names.extend(fields.into_iter().flat_map(Map::keys).cloned());
        }
        names.retain(|name| self.hidden != Some(name) && !self.has_in_path(name));
        names
    }

    pub(crate) fn parameter<T: JsonSchema>(
        mut self,
        name: &'static str,
        description: &'static str,
    ) -> Self {
        self.parameters.push(Field::of::<T>(name, description));
        self
    }

    pub(crate) fn takes_json<T: JsonSchema>(mut self, description: &'static str) -> Self {
        self.body = Some(Field::of::<T>("application/json", description));
        self
    }

    pub(crate) fn takes_bytes(mut self, description: &'static str) -> Self {
        self.body = Some(Field {
            name: "application/octet-stream",
            description,
            schema: any_bytes,
        });
        self
    }

    /// Adds a response. The methods below describe the response that was added last.
    pub(crate) fn answers(mut self, status: impl ToString, description: &'static str) -> Self {
        let status = status.to_string();
        self.responses.push(RouteResponse {
            status,
            description,
            ..RouteResponse::default()
        });
        self
    }

    pub(crate) fn refuses(self, status: impl ToString, description: &'static str) -> Self {
        self.answers(status, description).json::<ErrorBody>()
    }

    pub(crate) fn json<T: JsonSchema>(self) -> Self {
        self.content("application/json", SchemaGenerator::subschema_for::<T>)
    }

    pub(crate) fn text(self, media_type: &'static str) -> Self {
        self.content(media_type, String::json_schema)
    }

    pub(crate) fn content(mut self, media_type: &'static str, schema: MakeSchema) -> Self {
        self.last_response().contents.push((media_type, schema));
        self
    }

    pub(crate) fn event<T: JsonSchema>(mut self, name: &'static str) -> Self {
        self.last_response()
            .events
            .push((name, SchemaGenerator::subschema_for::<T>));
        self
    }

    pub(crate) fn header<T: JsonSchema>(
        mut self,
        name: &'static str,
        description: &'static str,
    ) -> Self {
        self.last_response()
            .headers
            .push(Field::of::<T>(name, description));
        self
    }

    pub(crate) fn has_in_path(&self, parameter: &str) -> bool {
        self.path.contains(&format!("{{{parameter}}}"))
    }

    fn last_response(&mut self) -> &mut RouteResponse {
        self.responses
            .last_mut()
            .expect("a response is added before it is described")
    }
}

impl Field {
    fn of<T: JsonSchema>(name: &'static str, description: &'static str) -> Self {
        Self {
            name,
            description,
            schema: SchemaGenerator::subschema_for::<T>,
        }
    }
}

pub(crate) fn any_bytes(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "string", "format": "binary" })
}
