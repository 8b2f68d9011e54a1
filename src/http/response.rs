//! The public interface of the response encoder.

pub use super::server::response::{CONTINUE, Stream};
#[doc(hidden)]
pub use crate::compat::aliases::http::in_response::*;
pub use crate::compat::http::{ContentType, Frame};
