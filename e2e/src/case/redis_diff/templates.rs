//! Random commands on lists, sets, sorted sets, streams, bitmaps and HyperLogLogs, and scripts, drawn from templates.
//!
//! Each word of a template is a random choice among its `|` alternatives, which may be empty. An alternative consists of
//! words that are separated by commas, and `$name` is a placeholder. Nothing here depends on the time or on an encoding:
//! stream ids are explicit, trimming is exact, and sums of scores have no rounding error.

use super::script::{self, Command, words};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// The keys that templates use, by type. They have no hash tag.
pub(super) const KEYS: [&str; 16] = [
    "list1", "list2", "list3", "set1", "set2", "set3", "zset1", "zset2", "zset3", "stream1", "stream2",
    "bits1", "bits2", "lex", "hll1", "hll2",
];
/// The keys that any command may meet. All scores of `lex` stay equal, and the bytes of a HyperLogLog are not compared.
const SHARED_KEYS: usize = 13;
/// Different members. With their padding they fill about 25 pages.
const MEMBERS: u32 = 1200;

const PLACEHOLDERS: &[(&str, &str)] = &[
    ("$members", "$member $member| $member||"),
    ("$side", "LEFT|RIGHT"),
    ("$timeout", "0.01|0.01|0.01|0.01|0.01|-1|x"),
    ("$bound", "$score|$score|$exclusive|-inf|+inf"),
    ("$limit", "LIMIT,$count,$count||"),
    ("$combine", "WEIGHTS,$weight,$weight| AGGREGATE,SUM|AGGREGATE,MIN|AGGREGATE,MAX|"),
    ("$weight", "1|2|-1|0|0.5"),
    ("$group", "group1|group1|group2"),
    ("$consumer", "alice|bob|carol"),
    ("$start", "-|$id|$id|$after"),
    ("$end", "+|$id|$id|$after"),
    ("$idle", "0|0|0|100000000"),
    ("$width", "u1|u8|i8|i5|u13|i32|u63|i64|u64"),
    ("$field", "GET,$width,$offset|SET,$width,$offset,$index|INCRBY,$width,$offset,$index"),
];

const LISTS: &[&str] = &[
    "LPUSH|RPUSH $list $members",
    "LPUSH|RPUSH|LPUSHX|RPUSHX $list $members",
    "LPOP|RPOP $list $count|",
    "LLEN $list",
    "LINDEX $list $index",
    "SORT $list ALPHA|ALPHA| DESC|ASC| LIMIT,$count,$count",
    // The key may hold a set, which Redis returns in no defined order unless the result is stored.
    "SORT $list BY nosort DESC|ASC| LIMIT,$count,$count| STORE $list",
    "LRANGE $list $index $index",
    "LSET $list $index $member",
    "LINSERT $list BEFORE|AFTER $member $member",
    "LREM $list $index $member",
    "LTRIM $list 0|1|40|$count -1|-2|-40|$index",
    "LPOS $list $member RANK,$index| COUNT,$count| MAXLEN,$count||",
    "LMOVE $list $list $side $side",
    "RPOPLPUSH $list $list",
    "LMPOP 2 $list $list $side COUNT,$count|",
    "BLPOP|BRPOP $list $list| $timeout",
    "BLMOVE $list $list $side $side $timeout",
    "BRPOPLPUSH $list $list $timeout",
    "BLMPOP $timeout 2 $list $list $side COUNT,$count|",
];

const SETS: &[&str] = &[
    "SADD $set $members",
    "SADD|SREM $set $members",
    "SCARD|SMEMBERS $set",
    "SISMEMBER $set $member",
    "SMISMEMBER $set $members",
    "SMOVE $set $set $member",
    "SRANDMEMBER $set $index|",
    "SINTER|SUNION|SDIFF $set $set| $set|",
    "SINTERSTORE|SUNIONSTORE|SDIFFSTORE $set $set $set|",
    "SINTERCARD 2 $set $set LIMIT,$count|",
];

const SORTED_SETS: &[&str] = &[
    "ZADD $zset $score $member",
    "ZADD $zset NX|XX|| GT|LT||| CH| INCR||| $score $member $score,$member|",
    "ZINCRBY $zset $score $member",
    "ZREM|ZMSCORE $zset $members",
    "ZCARD $zset",
    "ZSCORE|ZRANK|ZREVRANK $zset $member",
    "ZCOUNT $zset $bound $bound",
    "ZRANGE $zset $index $index REV| WITHSCORES|",
    "ZRANGE $zset $bound $bound BYSCORE REV| $limit WITHSCORES|",
    "ZREVRANGE $zset $index $index WITHSCORES|",
    "ZRANGEBYSCORE|ZREVRANGEBYSCORE $zset $bound $bound WITHSCORES| $limit",
    "ZRANGESTORE $zset $zset $index,$index|$bound,$bound,BYSCORE,$limit REV|",
    "ZREMRANGEBYRANK $zset $index $index",
    "ZREMRANGEBYSCORE $zset $bound $score",
    "ZPOPMIN|ZPOPMAX $zset $count|",
    "ZMPOP 2 $zset $zset MIN|MAX COUNT,$count|",
    "BZPOPMIN|BZPOPMAX $zset $zset| $timeout",
    "BZMPOP $timeout 2 $zset $zset MIN|MAX COUNT,$count|",
    "ZRANDMEMBER $zset $index|$index,WITHSCORES|",
    "ZUNION|ZINTER 2 $zset $zset|$set $combine WITHSCORES|",
    "ZUNIONSTORE|ZINTERSTORE $zset 2 $zset $zset|$set $combine",
    "ZDIFF 2 $zset $zset|$set WITHSCORES|",
    "ZDIFFSTORE $zset 2 $zset $zset|$set",
    "ZINTERCARD 2 $zset $zset|$set LIMIT,$count|",
    "ZADD lex 0 $member 0 $member",
    "ZLEXCOUNT|ZLEXCOUNT|ZREMRANGEBYLEX lex $lex $lex",
    "ZRANGEBYLEX|ZREVRANGEBYLEX lex $lex $lex $limit",
    "ZRANGE lex $lex $lex BYLEX REV| $limit",
];

const STREAMS: &[&str] = &[
    "XADD $stream $new field $member",
    "XADD $stream NOMKSTREAM|| MAXLEN,300|MAXLEN,=,$count|MINID,$id||| $new|$new|$id a $member b,$member|",
    "XLEN $stream",
    "XRANGE $stream $start $end COUNT,$count|",
    "XREVRANGE $stream $end $start COUNT,$count|",
    "XDEL $stream $id $id|",
    "XTRIM $stream MAXLEN,200|MAXLEN,$count|MINID,$id",
    "XSETID $stream $id|$new",
    "XREAD COUNT,$count| BLOCK,10||| STREAMS $stream,$id|$stream,$stream,$id,0|$stream,$",
    "XGROUP CREATE $stream $group 0|$|$id MKSTREAM|",
    "XGROUP SETID,$stream,$group,$id|SETID,$stream,$group,$|DESTROY,$stream,group2",
    "XGROUP CREATECONSUMER|DELCONSUMER $stream $group $consumer",
    "XREADGROUP GROUP $group $consumer COUNT,$count| NOACK||| STREAMS $stream >",
    "XREADGROUP GROUP $group $consumer COUNT,$count| BLOCK,10||| STREAMS $stream >|0|$id",
    "XACK $stream $group $id $id| $id|",
    "XPENDING $stream $group",
    "XPENDING $stream $group IDLE,$idle|| $start $end $count $consumer|",
    "XCLAIM $stream $group $consumer $idle $id $id| RETRYCOUNT,7|| FORCE|| JUSTID|",
    "XAUTOCLAIM $stream $group $consumer $idle 0|$id COUNT,$count| JUSTID|",
    "XINFO STREAM,$stream|STREAM,$stream,FULL|GROUPS,$stream|CONSUMERS,$stream,$group",
];

const BITS: &[&str] = &[
    "SETBIT $bits $offset 0|1|1",
    "GETBIT $bits $offset",
    "BITCOUNT $bits $index,$index|$index,$index,BIT|$index,$index,BYTE|",
    "BITPOS $bits 0|1 $index|$index,$index|$index,$index,BIT|",
    "BITOP AND|OR|XOR|NOT $bits $bits $bits|",
    "BITFIELD $bits $field OVERFLOW,WRAP|OVERFLOW,SAT|OVERFLOW,FAIL| $field",
    "BITFIELD_RO $bits GET $width $offset",
    "PFADD hll1|hll2 $members",
    "PFCOUNT hll1|hll2 hll1|hll2|$list|",
    "PFMERGE hll1|hll2 hll1|hll2|$list",
];

const KEYSPACE: &[&str] = &[
    "TYPE|TTL|PERSIST|EXISTS|STRLEN|HLEN $any",
    "EXPIRE $any 100000",
    "RENAME|RENAMENX $list,$list|$set,$set|$zset,$zset|$stream,$stream",
    "COPY $list,$list|$set,$set|$zset,$zset|$stream,$stream REPLACE|",
    "MGET|EXISTS|TOUCH $any $any $any",
    "KEYS *|list*|?set[12]",
    "DEL|UNLINK|GETDEL|INCR $any",
];

/// Scripts, and the templates of their arguments.
const SCRIPTS: &[(&str, &str)] = &[
    ("return {KEYS[1], ARGV[1], tonumber(ARGV[2]), true, false, {ok = 'fine'}}", "1 $any $member $score"),
    (
        "local item = redis.call('RPOP', KEYS[1]) \
         if item then redis.call('ZADD', KEYS[2], ARGV[1], item) end \
         return {item, redis.call('ZCARD', KEYS[2])}",
        "2 $list $zset $score",
    ),
    (
        "local due = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', ARGV[1], 'LIMIT', 0, 20) \
         if #due > 0 then redis.call('ZREM', KEYS[1], unpack(due)) redis.call('LPUSH', KEYS[2], unpack(due)) end \
         return #due",
        "2 $zset $list $score",
    ),
    // The first write stays if the second fails.
    (
        "redis.call('SADD', KEYS[1], ARGV[1]) return redis.call('RPUSH', KEYS[2], ARGV[1])",
        "2 $set $any $member",
    ),
    ("return redis.pcall('ZSCORE', KEYS[1], ARGV[1])", "1 $any $member"),
    ("redis.setresp(3) return redis.call('ZRANGE', KEYS[1], 0, 3, 'WITHSCORES')", "1 $zset"),
    ("return cjson.encode(redis.call('LRANGE', KEYS[1], 0, 3))", "1 $list"),
    ("return cmsgpack.pack(redis.call('XRANGE', KEYS[1], '-', '+', 'COUNT', 2))", "1 $stream"),
    (
        "redis.call('DEL', KEYS[1]) redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('LRANGE', KEYS[1], 0, -1)",
        "1 list3 $member",
    ),
];

/// A seeded source of commands.
pub(super) struct Generator {
    pub(super) rng: StdRng,
    /// The milliseconds of the newest stream id.
    stream_ms: u64,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), stream_ms: 0 }
    }

    /// Returns a command of any type that may be pipelined and queued in a transaction.
    pub(super) fn command(&mut self) -> Command {
        let templates = match self.rng.random_range(0..20) {
            0..4 => LISTS,
            4..6 => SETS,
            6..11 => SORTED_SETS,
            11..15 => STREAMS,
            15 => BITS,
            16 => KEYSPACE,
            17 => return self.script(),
            _ => return self.string_or_hash_command(),
        };
        let template = self.choose(templates);
        let mut command = self.expand(template);
        match self.rng.random_range(0..80) {
            0 if command.len() > 1 => drop(command.pop()),
            1 => command.push(b"extra".to_vec()),
            _ => {}
        }
        command
    }

    /// Returns a transaction, sometimes with a watched key that is changed before it.
    pub(super) fn transaction(&mut self) -> Vec<Command> {
        let mut commands = Vec::new();
        if self.rng.random_bool(0.3) {
            commands.push(self.expand("WATCH $list|$zset $any|"));
            commands.push(self.expand("PING|RPUSH,$list,$member|ZINCRBY,$zset,1,$member"));
        }
        commands.push(words(["MULTI"]));
        for _ in 0..self.rng.random_range(1..8) {
            commands.push(self.command());
        }
        // A transaction that lists keys cannot create one.
        commands.retain(|command| command[0] != b"KEYS");
        commands.push(self.expand("EXEC|EXEC|EXEC|EXEC|EXEC|EXEC|EXEC|DISCARD"));
        commands
    }

    /// Returns commands that add several pages of members to one collection.
    pub(super) fn fill(&mut self) -> Vec<Command> {
        let (head, item) = self.choose(&[
            ("RPUSH|LPUSH list1|list2|list3", "$member"),
            ("SADD set1|set2|set3", "$member"),
            ("ZADD zset1|zset2|zset3", "$quarters $member"),
            ("ZADD zset1|zset2|zset3", "$quarters $member"),
            ("ZADD lex", "0 $member"),
            ("PFADD hll1|hll2", "$member"),
            ("XADD stream1|stream2", "$new field $member"),
        ]);
        let head = self.expand(head);
        // The key may hold another type by now.
        let reset = self.rng.random_bool(0.2).then(|| vec![b"DEL".to_vec(), head[1].clone()]);
        let mut commands = Vec::from_iter(reset);
        let items: Vec<Command> = (0..self.rng.random_range(100..600)).map(|_| self.expand(item)).collect();
        if head[0] == b"XADD" {
            commands.push(words(["MULTI"]));
            commands.extend(items.into_iter().take(150).map(|item| [head.clone(), item].concat()));
            commands.push(words(["EXEC"]));
        } else {
            commands.push([head, items.concat()].concat());
        }
        commands
    }

    /// Replaces the choices and placeholders of a template.
    pub(super) fn expand(&mut self, template: &str) -> Command {
        let mut command = Command::new();
        for choice in template.split(' ') {
            let alternative = self.choose(&choice.split('|').collect::<Vec<_>>());
            for word in alternative.split(',').filter(|word| !word.is_empty()) {
                match PLACEHOLDERS.iter().find(|(name, _)| *name == word) {
                    Some((_, template)) => command.extend(self.expand(template)),
                    None => command.push(self.word(word).into_bytes()),
                }
            }
        }
        command
    }

    fn script(&mut self) -> Command {
        let (source, arguments) = self.choose(SCRIPTS);
        [self.expand("EVAL|EVAL|EVAL|EVAL|EVAL_RO"), words([source]), self.expand(arguments)].concat()
    }

    fn string_or_hash_command(&mut self) -> Command {
        loop {
            let command = script::command(&mut self.rng);
            let is_session = ["SELECT", "HELLO", "CLIENT"].iter().any(|name| script::is(&command, name));
            if !is_session && !script::expires_soon(&command) && !script::adds_floats(&command) {
                return command;
            }
        }
    }

    fn word(&mut self, word: &str) -> String {
        match word {
            "$any" => self.choose(&KEYS[..SHARED_KEYS]).into(),
            "$list" | "$set" | "$zset" | "$stream" | "$bits" if self.rng.random_bool(0.02) => {
                self.word("$any")
            }
            "$list" | "$set" | "$zset" => format!("{}{}", &word[1..], self.rng.random_range(1..=3)),
            "$stream" | "$bits" => format!("{}{}", &word[1..], self.rng.random_range(1..=2)),
            "$member" => self.member(),
            "$index" | "$count" | "$offset" | "$score" | "$id" | "$lex" if self.rng.random_bool(0.02) => {
                self.choose(&["x", "", "-1", "1.5", "nan", "18446744073709551616x"]).into()
            }
            "$index" => self.small_or_large(-8..12, -500..500),
            "$count" => self.small_or_large(0..6, 0..120),
            "$offset" => self.small_or_large(0..70, 0..50_000),
            "$score" if self.rng.random_bool(0.03) => self.choose(&["inf", "-inf", "3e10"]).into(),
            "$score" | "$quarters" => (f64::from(self.rng.random_range(-200_i32..200)) / 4.0).to_string(),
            "$exclusive" => format!("({}", self.word("$score")),
            "$lex" if self.rng.random_bool(0.2) => self.choose(&["-", "+"]).into(),
            "$lex" => format!("{}{}", self.choose(&["[", "("]), self.member()),
            "$new" => {
                self.stream_ms += self.rng.random_range(0..2);
                format!("{}-*", self.stream_ms)
            }
            "$id" => {
                let age = self.choose(&[4, 40, 400]);
                let ms = self.stream_ms.saturating_sub(self.rng.random_range(0..age));
                format!("{ms}{}", self.choose(&["", "-0", "-0", "-1"]))
            }
            "$after" => format!("({}", self.word("$id")),
            _ => {
                assert!(word == "$" || !word.starts_with('$'), "unknown placeholder {word}");
                word.into()
            }
        }
    }

    /// A few members are frequent, so that commands find them. Some are integers, and some are larger than a page.
    fn member(&mut self) -> String {
        let end = self.choose(&[12, MEMBERS, MEMBERS]);
        match self.rng.random_range(0..end) {
            0 => String::new(),
            number if number % 400 == 399 => format!("m{number}{}", "y".repeat(5000)),
            number if number % 3 == 0 => format!("m{number}{}", "x".repeat(200)),
            number if number % 3 == 1 => format!("m{number}"),
            number => number.to_string(),
        }
    }

    fn small_or_large(&mut self, small: std::ops::Range<i64>, large: std::ops::Range<i64>) -> String {
        let range = if self.rng.random_bool(0.7) { small } else { large };
        self.rng.random_range(range).to_string()
    }

    fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).expect("no list of choices is empty")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_template_expands_to_a_command_without_placeholders() {
        let mut generator = Generator::new(1);
        for template in [LISTS, SETS, SORTED_SETS, STREAMS, BITS, KEYSPACE].concat() {
            for _ in 0..50 {
                let command = generator.expand(template);
                assert!(command.len() >= 2, "{template}");
                assert!(command.iter().all(|word| word == b"$" || !word.contains(&b'$')), "{template}");
            }
        }
    }
}
