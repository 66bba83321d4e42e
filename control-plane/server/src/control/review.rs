//! What rebuilt metadata could only guess, the next apply may put right, though it cannot be changed otherwise: stores know
//! the shards that a table has, not those that it began with. Else its own manifest would be refused for ever. Pure.

use undb_meta::rebuild::REVIEW;
use undb_spec::Object;

/// Puts into `known` what `wanted` says of that. True: it was guessed wrong.
pub(super) fn take_word(known: &mut Object, wanted: &Object) -> bool {
    match (known, wanted) {
        (Object::Table(known), Object::Table(wanted)) if known.metadata.annotations.contains_key(REVIEW) => {
            let (guessed, said) = (&mut known.spec.partitioning, &wanted.spec.partitioning);
            // Hash or range is no guess: it says where keys lie.
            guessed.kind == said.kind && std::mem::replace(guessed, said.clone()) != *said
        }
        (Object::StoreCluster(known), Object::StoreCluster(wanted))
            if known.metadata.annotations.contains_key(REVIEW) =>
        {
            std::mem::replace(&mut known.spec.engine.kind, wanted.spec.engine.kind) != wanted.spec.engine.kind
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn table(annotations: Value, partitioning: Value) -> Object {
        let object = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table",
            "metadata": {"name": "t", "annotations": annotations}, "spec": {"partitioning": partitioning}});
        undb_spec::parse_stored(&object.to_string()).expect("a Table")
    }

    #[test]
    fn only_a_table_under_review_takes_another_layout_and_never_another_type() {
        let is_taken = |annotations: Value, partitioning: Value| {
            let mut known = table(annotations, json!({"type": "hash", "shards": 11}));
            let wanted = table(json!({}), partitioning);
            (take_word(&mut known, &wanted), undb_spec::changes(&known, &wanted).is_ok())
        };
        let eight = json!({"type": "hash", "shards": 8});
        assert_eq!(is_taken(json!({REVIEW: "why"}), eight.clone()), (true, true));
        assert_eq!(is_taken(json!({}), eight), (false, false));
        assert_eq!(is_taken(json!({REVIEW: "why"}), json!({"type": "range"})), (false, false));
    }
}
