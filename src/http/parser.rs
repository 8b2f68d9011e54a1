//! The public interface of the request parser.

pub use super::server::parser::{Phase, UNWANTED_BODY_BYTES_MAX};
#[doc(hidden)]
pub use crate::compat::aliases::http::in_parser::*;
pub use crate::compat::http::{BodyLimitFn, Next, Parser};
