//! An operation as a type, and the same operation without its type, as the interfaces list it.

use futures::FutureExt;
use futures::future::BoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator, schema_for};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::context::{Context, OperationError};
use crate::interface::route::{MakeSchema, Route};

/// The request of an operation. The comments of its fields describe the arguments in every interface.
pub(crate) trait Request: DeserializeOwned + JsonSchema + Send + 'static {
    /// The result of the handler. An MCP tool shortens it for models.
    type Output: Send + 'static;
    /// The result as NATS clients and HTTP callers get it.
    type Answer: From<Self::Output> + Serialize + JsonSchema;

    fn effort(&self) -> Effort {
        Effort::Brief
    }

    fn run(
        self,
        context: &Context,
    ) -> impl Future<Output = Result<Self::Output, OperationError>> + Send;
}

/// The cost of a request. Each interface bounds the number of open requests by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effort {
    Brief,
    /// The answer can have thousands of items, so another thread encodes it.
    LongAnswer,
    /// The request waits for as long as the caller wants.
    Wait,
    /// The request reads many jobs, which can take minutes.
    BulkRead,
    /// The request changes many jobs, which can take minutes.
    BulkChange,
}

/// The arguments of a request by name, from whichever interface.
pub(crate) type Arguments = Map<String, Value>;

/// Reads the arguments in the payload of a NATS request.
type ReadPayload = fn(&[u8]) -> Result<Arguments, OperationError>;

/// An operation with its names. In a subject or path, a name in braces is an argument.
pub(crate) struct Definition {
    pub(super) subject: Option<(&'static str, ReadPayload)>,
    pub(crate) route: Option<Route>,
    /// Whether the route refuses a body, instead of ignoring it.
    pub(crate) is_strict: bool,
    pub(crate) answer: MakeSchema,
    request: MakeSchema,
    /// An argument that the subject or route implies, with its value.
    implied: Option<(&'static str, &'static str)>,
    /// The schema of each argument that a caller may give.
    pub(crate) parameters: Map<String, Value>,
    start: fn(Arguments, Context) -> Result<Started, OperationError>,
}

/// A valid request. Nothing happens until its answer, in JSON, is awaited.
pub(crate) struct Started {
    pub(crate) effort: Effort,
    pub(crate) answer: BoxFuture<'static, Result<String, OperationError>>,
}

impl Definition {
    pub(super) fn of<R: Request>() -> Self {
        Self {
            subject: None,
            route: None,
            is_strict: false,
            answer: SchemaGenerator::subschema_for::<R::Answer>,
            request: R::json_schema,
            implied: None,
            parameters: parameters::<R>(),
            start: start::<R>,
        }
    }

    /// Sets an argument that callers cannot give. Call it before [`route`](Self::route).
    pub(super) fn implying(mut self, name: &'static str, value: &'static str) -> Self {
        self.parameters.remove(name);
        self.implied = Some((name, value));
        self
    }

    /// Offers the operation to NATS clients, on this subject after `$TIDINGS.`.
    pub(super) fn subject(mut self, template: &'static str, payload: ReadPayload) -> Self {
        self.subject = Some((template, payload));
        self
    }

    /// Offers the operation over HTTP, and adds its arguments and its answer to the route's description.
    pub(super) fn route(mut self, mut route: Route) -> Self {
        route.queries.push(self.request);
        route.hidden = self.implied.map(|(name, _)| name);
        let route = route.answers(200, "The operation has succeeded.");
        self.route = Some(route.content("application/json", self.answer));
        self
    }

    /// For operations that destroy something, where a `dry_run` in the body must not go unnoticed.
    pub(super) fn strict(mut self) -> Self {
        self.is_strict = true;
        self
    }

    pub(crate) fn start(
        &self,
        mut arguments: Arguments,
        context: Context,
    ) -> Result<Started, OperationError> {
        arguments.extend(
            self.implied
                .map(|(name, value)| (name.into(), value.into())),
        );
        (self.start)(arguments, context)
    }
}

fn start<R: Request>(arguments: Arguments, context: Context) -> Result<Started, OperationError> {
    let request: R = parse(arguments)?;
    let effort = request.effort();
    let answer = async move {
        let output = request.run(&context).await?;
        let encode = move || to_json(&R::Answer::from(output));
        match effort {
            Effort::LongAnswer => Ok(context.long_answers.build_when_free(encode).await?),
            _ => Ok(encode()),
        }
    };
    Ok(Started {
        effort,
        answer: answer.boxed(),
    })
}

/// Parses a request. An error names the argument.
pub(crate) fn parse<R: DeserializeOwned>(arguments: Arguments) -> Result<R, OperationError> {
    serde_path_to_error::deserialize(Value::Object(arguments)).map_err(OperationError::invalid)
}

/// Returns the schema of each argument of a request.
pub(crate) fn parameters<R: JsonSchema>() -> Map<String, Value> {
    let mut schema: Schema = schema_for!(R);
    match schema.remove("properties") {
        Some(Value::Object(properties)) => properties,
        _ => Map::new(),
    }
}

pub(crate) fn to_json(answer: &impl Serialize) -> String {
    serde_json::to_string(answer).expect("answers have nothing that JSON cannot hold")
}
