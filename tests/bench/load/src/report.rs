//! Turns outcomes into tables, JSON, plots and the generated part of a page. It never measures.

pub(crate) mod markdown;
pub(crate) mod page;
mod plot;
pub(crate) mod row_result;
mod scaling;
mod summary;
pub(crate) mod table;
