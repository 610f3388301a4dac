//! Describes routes and types for readers in other languages: the OpenAPI document, and the tools of MCP.

pub(crate) mod json_schema;
pub(crate) mod route;
