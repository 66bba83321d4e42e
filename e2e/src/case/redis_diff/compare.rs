//! When two answers are the same, and which differences are known.

use super::resp::Reply;
use super::script::Command;

/// Times may differ by as much as the two servers were asked one after the other, in ms.
const TIME_SLACK_MS: i64 = 5_000;
/// Fields of XINFO whose values are times or describe the encoding.
const UNSPECIFIED_FIELDS: [&str; 4] = ["radix-tree-keys", "radix-tree-nodes", "idle", "seen-time"];
/// Fields of XINFO that Redis 7.0 miscounts after a trim. UNDB follows Redis 8.8, whose values the proxy's own tests check.
const MISCOUNTED_FIELDS: [&str; 2] = ["entries-read", "lag"];
/// A larger number in XINFO is a time in milliseconds since 1970.
const TIMESTAMP_MIN: i64 = 1_000_000_000_000;

fn name(command: &Command) -> String {
    command.first().map(|word| String::from_utf8_lossy(word).to_uppercase()).unwrap_or_default()
}

/// Describes the first difference between two replies. It ignores what Redis itself does not promise: the order of a
/// hash or a set, random choices, and the time that passes between two requests.
pub(super) fn difference(command: &Command, redis: &Reply, undb: &Reply) -> Option<String> {
    let name = name(command);
    if let (Reply::Int(a @ 1..), Reply::Int(b @ 1..)) = (redis, undb) {
        let slack = match name.as_str() {
            "PTTL" | "PEXPIRETIME" => TIME_SLACK_MS,
            "TTL" | "EXPIRETIME" => TIME_SLACK_MS / 1000,
            _ => 0,
        };
        if (a - b).abs() <= slack {
            return None;
        }
    }
    let [redis, undb] = [redis, undb].map(|reply| {
        let mut reply = reply.clone();
        normalize(&name, &mut reply);
        reply
    });
    let (mut redis, mut undb, mut path) = (&redis, &undb, String::new());
    if redis == undb {
        return None;
    }
    while let (Some(a), Some(b)) = (redis.items(), undb.items())
        && a.len() == b.len()
        && let Some(at) = a.iter().zip(b).position(|(a, b)| a != b)
    {
        (redis, undb) = (&a[at], &b[at]);
        path += &format!("[{at}]");
    }
    Some(format!("    redis{path} {redis}\n    undb{path}  {undb}"))
}

fn normalize(name: &str, reply: &mut Reply) {
    if ["Z", "BZ", "EVAL", "EXEC"].iter().any(|start| name.starts_with(start)) {
        remove_sign_of_zero(reply);
    }
    match name {
        "HGETALL" => reply.items_mut().as_chunks_mut::<2>().0.sort(),
        "HKEYS" | "HVALS" | "KEYS" | "SMEMBERS" | "SINTER" | "SUNION" | "SDIFF" => reply.items_mut().sort(),
        "SRANDMEMBER" | "ZRANDMEMBER" => keep_shape(reply),
        "XINFO" => hide_unspecified_fields(reply),
        // The third item of an entry is its idle time.
        "XPENDING" => {
            for entry in reply.items_mut() {
                if let [Reply::Bulk(_), _, idle, _] = entry.items_mut() {
                    *idle = Reply::Int(0);
                }
            }
        }
        // The other fields name the server and its version.
        "HELLO" => {
            for [field, value] in reply.items_mut().as_chunks_mut::<2>().0 {
                if field.bytes() != Some(b"proto".as_slice()) {
                    *value = Reply::Nothing;
                }
            }
        }
        _ => {}
    }
}

/// UNDB stores the score -0 as 0, and Redis does so in one of its two encodings.
fn remove_sign_of_zero(reply: &mut Reply) {
    match reply {
        Reply::Bulk(bytes) if bytes == b"-0" => *bytes = b"0".to_vec(),
        Reply::Double(text) if text == "-0" => *text = "0".to_owned(),
        _ => reply.items_mut().iter_mut().for_each(remove_sign_of_zero),
    }
}

fn keep_shape(reply: &mut Reply) {
    match reply {
        Reply::Bulk(bytes) => bytes.clear(),
        Reply::Double(text) => text.clear(),
        _ => reply.items_mut().iter_mut().for_each(keep_shape),
    }
}

fn hide_unspecified_fields(reply: &mut Reply) {
    let (mut is_unspecified, mut is_miscounted) = (false, false);
    for item in reply.items_mut() {
        match item {
            _ if is_miscounted => *item = Reply::Nothing,
            Reply::Int(number) if is_unspecified || *number > TIMESTAMP_MIN => *number = 0,
            _ => hide_unspecified_fields(item),
        }
        is_unspecified = UNSPECIFIED_FIELDS.iter().any(|field| item.bytes() == Some(field.as_bytes()));
        is_miscounted = MISCOUNTED_FIELDS.iter().any(|field| item.bytes() == Some(field.as_bytes()));
    }
}

type Difference = (&'static str, fn(&str, &Command, &Reply, &Reply) -> bool);

/// Differences that are meant, each with its reason.
const KNOWN: [Difference; 3] = [
    (
        "XPENDING with a word too many is a syntax error, whereas Redis ignores the word",
        |name, command, _, undb| {
            name == "XPENDING"
                && command.last().is_some_and(|word| word == b"extra")
                && matches!(undb, Reply::Error(_))
        },
    ),
    (
        "SELECT takes a table's name too, so a word that is no number is an unknown table",
        |name, _, redis, undb| {
            name == "SELECT" && matches!((redis, undb), (Reply::Error(_), Reply::Error(_)))
        },
    ),
    (
        "CLIENT with a word too many is an unknown subcommand, not a wrong number of words",
        |name, _, redis, undb| {
            name == "CLIENT" && matches!((redis, undb), (Reply::Error(_), Reply::Error(_)))
        },
    ),
];

/// The reason for a difference, if it is a known one.
pub(super) fn known(command: &Command, redis: &Reply, undb: &Reply) -> Option<&'static str> {
    let name = name(command);
    KNOWN.iter().find(|(_, is)| is(&name, command, redis, undb)).map(|(reason, _)| *reason)
}

#[cfg(test)]
mod tests {
    use super::super::script::words;
    use super::*;

    fn array(items: &[&str]) -> Reply {
        Reply::Array(items.iter().map(|item| Reply::Bulk(item.as_bytes().to_vec())).collect())
    }

    #[test]
    fn order_is_ignored_only_where_redis_promises_none() {
        let (ab, ba) = (array(&["a", "b"]), array(&["b", "a"]));
        assert_eq!(difference(&words(["SMEMBERS"]), &ab, &ba), None);
        assert!(difference(&words(["HGETALL"]), &ab, &ba).is_some());
        let found = difference(&words(["LRANGE"]), &ab, &ba);
        assert_eq!(found.as_deref(), Some("    redis[0] \"a\"\n    undb[0]  \"b\""));
    }

    #[test]
    fn random_members_are_compared_by_their_number() {
        let command = words(["SRANDMEMBER"]);
        assert_eq!(difference(&command, &array(&["a"]), &array(&["b"])), None);
        assert!(difference(&command, &array(&["a"]), &array(&["a", "b"])).is_some());
    }
}
