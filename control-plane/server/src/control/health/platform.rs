//! Warnings about what only the operator can see, such as a volume claim that is being deleted. This module is pure.
//!
//! They are kept in memory. The operator compares them with the verdict, and applies them again to a new lease holder.

use serde::Deserialize;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;

const WARNINGS_MAX: usize = 16;
const WARNING_BYTES_MAX: usize = 1_000;

#[derive(Deserialize)]
struct Typed {
    kind: String,
}

#[derive(Deserialize)]
struct PlatformReport {
    warnings: Vec<String>,
}

/// Returns the warnings of a `PlatformReport`, or `None` if the object is of another kind.
pub(super) fn parse(json: &str) -> Option<Result<Vec<String>, v1::Error>> {
    serde_json::from_str::<Typed>(json).ok().filter(|typed| typed.kind == "PlatformReport")?;
    let is_line = |text: &String| text.len() <= WARNING_BYTES_MAX && !text.contains(char::is_control);
    Some(match serde_json::from_str::<PlatformReport>(json) {
        Ok(PlatformReport { warnings }) if warnings.len() <= WARNINGS_MAX && warnings.iter().all(is_line) => {
            Ok(warnings)
        }
        _ => Err(wire_error(
            ErrorCode::InvalidArgument,
            format!(
                "a platform report needs `warnings`, a list of at most {WARNINGS_MAX} lines of up to {WARNING_BYTES_MAX} bytes"
            ),
        )),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn invalid_reports_are_refused_and_other_kinds_are_left_alone() {
        let is_valid = |warnings: Value| {
            let object = json!({"kind": "PlatformReport", "warnings": warnings});
            parse(&object.to_string()).expect("the right kind").is_ok()
        };
        assert!(is_valid(json!([])) && is_valid(json!(["a"])));
        assert!(!is_valid(json!(["a\nb"])) && !is_valid(json!(vec!["a"; 17])) && !is_valid(Value::Null));
        assert!(parse(r#"{"kind": "Table"}"#).is_none());
    }
}
