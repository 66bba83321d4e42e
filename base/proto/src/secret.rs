//! `Debug` of the messages that hold secrets, without them.

use crate::v1;
use std::fmt::{Debug, Formatter, Result};

impl Debug for v1::SigningKey {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("SigningKey").field("key_id", &self.key_id).finish_non_exhaustive()
    }
}

impl Debug for v1::LoginRequest {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("LoginRequest").field("table", &self.table).finish_non_exhaustive()
    }
}

impl Debug for v1::LoginResponse {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.debug_struct("LoginResponse").field("error", &self.error).finish_non_exhaustive()
    }
}

impl Debug for v1::DiscoverResponse {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let mut shown = f.debug_struct("DiscoverResponse");
        shown.field("error", &self.error).field("routers", &self.routers).finish_non_exhaustive()
    }
}
