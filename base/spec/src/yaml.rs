//! The dialect of YAML in which users write manifests and mappings.

use serde_yaml::{Options, TagPolicy};

/// Returns the parser's options. Quoted numbers are numbers, because templates often quote every value. Local tags such as
/// `!binary` are refused, because the parser would ignore them.
pub fn yaml_options() -> Options {
    serde_yaml::options! { coerce_quoted_scalars: true, tag_policy: TagPolicy::RejectUnsupported }
}
