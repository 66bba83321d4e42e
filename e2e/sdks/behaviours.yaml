# What every UNDB client must do (docs/reference/protocol.md). `e2e/run sdks` plays each behaviour through each client's adapter.
#
# A step is a request to the adapter, and `expect` is a part of its response. Lists must match in length. A text is bytes, one for
# each character. A key is a hash key, or [hash key, sort key]. "=name" captures a value, "$name" uses it, and "*" matches
# anything but null. ">name" matches a number above a captured one.
# A response has the first 100 bytes of a value, and `repeat` multiplies a value or key.
#
# Each behaviour starts with an empty table, `hashed` (four shards) or `ordered` (split at f, m and t). With `as: user`, the client
# may write keys that begin with "own", and read those that begin with "shared". With `as: admin`, it administers the table "$new",
# which does not exist at first. Other clients have the cluster's client token.
#
# `transact` runs its `steps` in one transaction, and returns the number of `runs` and the records of each read in the last one. The
# `intruder` is a batch that is written outside the transaction, at the end of its first run. The step `intrude` writes such a batch
# earlier, and `first_reads` has the reads of that run.
#
# `snapshot` opens a snapshot of the table and of those in `with`, under a `name`. A get or scan with `snapshot` reads it, also after
# `close_snapshot`. `read_snapshot` opens one, reads each of its `keys` with a separate get, and closes it.
#
# A step with `only` is for those clients alone, and a step with `redis` sends that command to the proxy. "$soon" is one second after
# the start of the behaviour, and "$later" is 55 seconds after it. The table "$fragile" is unavailable in the phase `outage`, which is
# followed by `recovered`. With `as: impatient`, the client has a timeout of two seconds.
#
# If a step ends more than `restart_after_ms` after the start of its behaviour, the behaviour starts again with an empty table.

- name: a value is read back until it is deleted
  table: hashed
  steps:
    - {op: get, key: a, expect: {record: null}}
    - {op: write, mutations: [{op: put, key: a, value: one}], expect: {results: [{existed: false, version: =v1}]}}
    - {op: get, key: a, expect: {record: {value: one, version: $v1, size: 3, expire_at_ms: 0}}}
    - {op: get, key: a, meta: true, expect: {record: {value: "", version: $v1, size: 3}}}
    - {op: write, mutations: [{op: put, key: a, value: "", return_previous: true}], expect: {results: [{existed: true, previous: {value: one}}]}}
    - {op: get, key: a, expect: {record: {value: "", size: 0}}}
    - {op: write, mutations: [{op: delete, key: a}], expect: {results: [{existed: true, version: 0}]}}
    - {op: write, mutations: [{op: delete, key: a}], expect: {results: [{existed: false}]}}
    - {op: get, key: a, expect: {record: null}}

- name: keys and values are any bytes
  table: ordered
  steps:
    - op: write_many
      mutations:
        - {op: put, key: "a\0", value: "\0\xff"}
        - {op: put, key: [a, "\0"], value: sorted}
        - {op: put, key: "", value: empty}
        - {op: put, key: "\xff\xff", value: last}
    - {op: scan, expect: {records: [{key: ["", ""]}, {key: [a, "\0"]}, {key: ["a\0", ""], value: "\0\xff"}, {key: ["\xff\xff", ""]}]}}
    - {op: scan, span: {prefix: "a\0"}, expect: {records: [{value: "\0\xff"}]}}
    - {op: scan, span: {prefix: "\xff"}, expect: {records: [{value: last}]}}

- name: a failed condition changes nothing and reports the record
  table: hashed
  steps:
    - {op: write, mutations: [{op: put, key: a, value: x, if_exists: true}], expect: {error: CONDITION_FAILED, index: 0, current: null}}
    - {op: write, mutations: [{op: put, key: a, value: one, if_exists: false}], expect: {results: [{version: =v1}]}}
    - {op: write, mutations: [{op: put, key: a, value: x, if_exists: false}], expect: {error: CONDITION_FAILED, current: {version: $v1, value: ""}}}
    - {op: write, mutations: [{op: put, key: a, value: two, if_version: $v1}], expect: {results: [{version: =v2}]}}
    - {op: write, mutations: [{op: delete, key: a, if_version: $v1, return_previous: true}], expect: {error: CONDITION_FAILED, current: {value: two}}}
    - {op: write, mutations: [{op: put, key: a, value: x, if_value: ""}], expect: {error: CONDITION_FAILED}}
    - {op: write, mutations: [{op: put, key: a, value: x, if_version: 0}], expect: {error: CONDITION_FAILED}}
    - {op: write, mutations: [{op: put, key: b, value: x, if_version: 0}], expect: {results: [{existed: false}]}}
    - {op: write, mutations: [{op: put, key: a, value: three, if_value: two}]}
    - {op: get, key: a, expect: {record: {value: three}}}

- name: a batch is atomic
  table: ordered
  steps:
    - {op: write, mutations: [{op: put, key: [u, name], value: Ada}, {op: increment, key: [u, visits], by: 2}], expect: {results: ["*", {number: 2}]}}
    - op: write
      mutations: [{op: increment, key: [u, visits], by: 1}, {op: check, key: [u, name], if_value: Bob}]
      expect: {error: CONDITION_FAILED, index: 1, current: {key: [u, name]}}
    - {op: write, mutations: [{op: delete, key: [u, visits]}, {op: increment, key: [u, name], by: 1}], expect: {error: NOT_AN_INTEGER}}
    - {op: scan, expect: {records: [{value: Ada}, {value: "2"}]}}
    - {op: write, mutations: [], expect: {results: []}}

- name: a transaction spans shards and tables, and reads its own writes
  table: ordered
  steps:
    - {op: write_many, mutations: [{op: put, key: a, value: "10"}, {op: put, key: g, value: gone}, {op: put, key: p, value: kept}]}
    - op: transact
      steps:
        - {op: write, mutations: [{op: increment, key: a, by: -3}, {op: delete, key: g}, {op: put, key: z, value: "3"}]}
        - {op: write, table: default, mutations: [{op: put, key: transacted, value: x}]}
        - {op: get_many, keys: [a, g, z]}
        - {op: scan, limit: 10}
        - {op: scan, reverse: true, limit: 2}
      expect:
        runs: 1
        reads: [[{value: "7", version: 0}, null, {value: "3"}], [{value: "7"}, {value: kept}, {value: "3"}], [{value: "3"}, {value: kept}]]
    - {op: get, key: a, expect: {record: {value: "7", version: =v}}}
    - {op: get_many, keys: [g, z], expect: {records: [null, {value: "3", version: $v}]}}
    - {op: get, table: default, key: transacted, expect: {record: {value: x}}}

- name: a transaction runs again exactly if something that it read has changed
  table: ordered
  steps:
    - {op: write_many, mutations: [{op: put, key: g, value: "1"}, {op: put, key: u, value: "2"}]}
    - op: transact
      steps: [{op: get_many, keys: [u]}, {op: write, mutations: [{op: increment, key: a, by: 1}]}]
      intruder: [{op: put, key: u, value: "3"}]
      expect: {runs: 2, reads: [[{value: "3"}]]}
    - op: transact
      steps: [{op: scan, span: {prefix: p}, limit: 5}, {op: write, mutations: [{op: increment, key: a, by: 1}]}]
      intruder: [{op: put, key: phantom, value: "4"}]
      expect: {runs: 2, reads: [[{value: "4"}]]}
    - op: transact
      steps: [{op: scan, span: {between: [f, z]}, limit: 1}, {op: write, mutations: [{op: increment, key: a, by: 1}, {op: increment, key: u, by: 1}]}]
      intruder: [{op: put, key: u, value: "5"}]
      expect: {runs: 1, reads: [[{value: "1"}]]}
    - op: transact
      steps: [{op: get_many, keys: [b, a, u]}]
      intruder: [{op: put, key: b, value: late}]
      expect: {runs: 2, reads: [[{value: late}, {value: "3"}, {value: "6"}]]}

- name: a transaction that fails writes nothing
  table: ordered
  steps:
    - {op: write, mutations: [{op: put, key: shared1, value: text}]}
    - op: transact
      steps: [{op: write, mutations: [{op: put, key: a, value: x}, {op: increment, key: shared1, by: 1}]}]
      expect: {error: NOT_AN_INTEGER}
    - op: transact
      steps: [{op: write, mutations: [{op: put, key: a, value: x}]}, {op: write, mutations: [{op: put, key: z, value: x, if_exists: false}]}]
      expect: {error: INVALID_ARGUMENT}
    - {as: user, op: transact, steps: [{op: write, mutations: [{op: put, key: own1, value: x}, {op: put, key: z, value: x}]}], expect: {error: PERMISSION_DENIED}}
    - {as: user, op: transact, steps: [{op: get_many, keys: [shared1]}, {op: write, mutations: [{op: put, key: own2, value: copy}]}], expect: {runs: 1}}
    - {op: scan, expect: {records: [{value: copy}, {value: text}]}}

- name: a snapshot keeps one moment of several tables until it is closed
  table: ordered
  steps:
    - {op: write_many, mutations: [{op: put, key: a, value: "1"}, {op: put, key: g, value: "2"}, {op: put, key: z, value: "3"}]}
    - {op: write, table: default, mutations: [{op: put, key: $new, value: before}]}
    - {op: get, key: a, expect: {record: {version: =v}}}
    - {op: snapshot, name: s, with: [default]}
    - {op: write_many, mutations: [{op: put, key: a, value: changed}, {op: delete, key: g}, {op: put, key: p, value: added}]}
    - {op: write, table: default, mutations: [{op: delete, key: $new}]}
    - {op: get, snapshot: s, key: a, expect: {record: {value: "1", version: $v}}}
    - {op: get, snapshot: s, key: a, meta: true, expect: {record: {value: "", size: 1, version: $v}}}
    - {op: get, snapshot: s, table: default, key: $new, expect: {record: {value: before}}}
    - {op: get_many, snapshot: s, keys: [z, p, g], expect: {records: [{value: "3"}, null, {value: "2"}]}}
    - {op: scan, snapshot: s, limit: 1, expect: {records: [{value: "1"}], cursor: =next}}
    - {op: scan, snapshot: s, cursor: $next, page_size: 1, expect: {records: [{value: "2"}, {value: "3"}], cursor: null}}
    - {op: scan, snapshot: s, span: {between: [a, q]}, reverse: true, keys_only: true, expect: {records: [{key: [g, ""], value: ""}, {key: [a, ""]}]}}
    - {op: read_snapshot, keys: [a, g, p], expect: {records: [{value: changed}, null, {value: added}]}}
    - {op: close_snapshot, name: s}
    - {op: get, snapshot: s, key: a, expect: {error: SNAPSHOT_EXPIRED}}
    - {op: get_many, snapshot: s, keys: [a, z], expect: {error: SNAPSHOT_EXPIRED}}
    - {op: scan, snapshot: s, expect: {error: SNAPSHOT_EXPIRED}}
    - {op: close_snapshot, name: s}

- name: a snapshot has only its own tables, and grants no rights
  table: ordered
  steps:
    - {op: write_many, mutations: [{op: put, key: shared1, value: public}, {op: put, key: secret, value: private}]}
    - {op: snapshot, name: s, with: [t-missing], expect: {error: TABLE_NOT_FOUND}}
    - {op: snapshot, name: s}
    - {op: get, snapshot: s, table: default, key: a, expect: {error: INVALID_ARGUMENT}}
    - {op: close_snapshot, name: s}
    - {as: user, op: snapshot, name: s, with: [default], expect: {error: PERMISSION_DENIED}}
    - {as: user, op: snapshot, name: s}
    - {op: write, mutations: [{op: delete, key: shared1}]}
    - {as: user, op: get, snapshot: s, key: shared1, expect: {record: {value: public}}}
    - {as: user, op: scan, snapshot: s, span: {prefix: shared}, expect: {records: [{value: public}]}}
    - {as: user, op: get, snapshot: s, key: secret, expect: {error: PERMISSION_DENIED}}
    - {as: user, op: get_many, snapshot: s, keys: [shared1, secret], expect: {error: PERMISSION_DENIED}}
    - {as: user, op: scan, snapshot: s, span: {prefix: s}, expect: {error: PERMISSION_DENIED}}
    - {as: user, op: close_snapshot, name: s}

- name: an increment is exact over all 64 bits
  table: hashed
  steps:
    - {op: write, mutations: [{op: increment, key: num, by: -3, initial: 10}], expect: {results: [{number: 7}]}}
    - {op: write, mutations: [{op: increment, key: num, by: 9223372036854775800}], expect: {results: [{number: 9223372036854775807}]}}
    - {op: write, mutations: [{op: increment, key: num, by: 1}], expect: {error: OVERFLOW}}
    - {op: get, key: num, expect: {record: {value: "9223372036854775807"}}}

- name: an expiry can be set, kept and removed
  table: hashed
  steps:
    - {op: write, mutations: [{op: put, key: a, value: x, expire_at_ms: 4102444800000}]}
    - {op: write, mutations: [{op: put, key: a, value: "y", keep_ttl: true}]}
    - {op: get, key: a, expect: {record: {value: "y", expire_at_ms: 4102444800000}}}
    - {op: write, mutations: [{op: persist, key: a}], expect: {results: [{existed: true}]}}
    - {op: get, key: a, expect: {record: {expire_at_ms: 0}}}
    - {op: write, mutations: [{op: expire, key: missing, ttl_ms: 1000}], expect: {results: [{existed: false}]}}
    - op: write_many
      mutations: [{op: expire, key: a, ttl_ms: 1}, {op: put, key: b, value: x, ttl_ms: 1}, {op: increment, key: c, by: 1, ttl_ms: 1}]
    - {op: get_many, keys: [a, b, c], eventually: true, expect: {records: [null, null, null]}}

- name: many keys are split by shard, and each mutation has its own result
  table: ordered
  steps:
    - op: write_many
      mutations:
        - {op: put, key: a, value: first}
        - {op: put, key: z, value: last}
        - {op: put, key: a, value: second}
        - {op: increment, key: z, by: 1}
        - {op: put, key: g, value: x, if_exists: true}
        - {op: increment, key: num, by: 5}
      expect: {results: [{existed: false}, {existed: false}, {existed: true}, {error: NOT_AN_INTEGER}, {error: CONDITION_FAILED}, {number: 5}]}
    - {op: get_many, keys: [z, g, a, z], expect: {records: [{value: last}, null, {value: second}, {value: last}]}}
    - {op: get_many, keys: [], expect: {records: []}}

- name: a scan crosses shards in both directions, and resumes from a cursor
  table: ordered
  steps:
    - op: write_many
      mutations: [{op: put, key: a, value: "1"}, {op: put, key: b, value: "2"}, {op: put, key: m, value: "3"}, {op: put, key: z, value: "4"}]
    - {op: scan, page_size: 1, expect: {records: [{value: "1"}, {value: "2"}, {value: "3"}, {value: "4"}], cursor: null}}
    - {op: scan, reverse: true, page_size: 3, expect: {records: [{value: "4"}, {value: "3"}, {value: "2"}, {value: "1"}]}}
    - {op: scan, span: {between: [b, z]}, keys_only: true, expect: {records: [{key: [b, ""], value: "", size: 1}, {key: [m, ""]}]}}
    - {op: scan, span: {between: [f, m]}, reverse: true, expect: {records: []}}
    - {op: scan, span: {between: [z, a]}, expect: {records: []}}
    - {op: scan, page_size: 1, pages: 1, expect: {records: [{value: "1"}], cursor: =next}}
    - {op: scan, cursor: $next, expect: {records: [{value: "2"}, {value: "3"}, {value: "4"}]}}
    - {op: scan, reverse: true, page_size: 1, pages: 2, expect: {records: [{value: "4"}, {value: "3"}], cursor: =previous}}
    - {op: scan, reverse: true, cursor: $previous, expect: {records: [{value: "2"}, {value: "1"}]}}
    - {op: delete_range, span: {between: [b, z]}, expect: {deleted: 2}}
    - {op: delete_range, expect: {deleted: 2}}

- name: a hash table is ordered only within a hash key
  table: hashed
  steps:
    - op: write_many
      mutations: [{op: put, key: [u, b1], value: "2"}, {op: put, key: [u, a], value: "1"}, {op: put, key: [u, b2], value: "3"}, {op: put, key: uu, value: x}]
    - {op: scan, span: {within: [u, ""]}, expect: {records: [{value: "1"}, {value: "2"}, {value: "3"}]}}
    - {op: scan, span: {within: [u, b]}, reverse: true, expect: {records: [{value: "3"}, {value: "2"}]}}
    - {op: scan, span: {sort_between: [u, a, b2]}, expect: {records: [{value: "1"}, {value: "2"}]}}
    - {op: scan, span: {prefix: u}, expect: {error: NOT_SUPPORTED}}
    - {op: scan, expect: {records: ["*", "*", "*", "*"]}}

- name: stale reads see a write eventually
  table: hashed
  steps:
    - {op: write, mutations: [{op: put, key: a, value: x}]}
    - {op: get, key: a, stale_ms: 0, expect: {record: {value: x}}}
    - {op: get, key: a, stale_ms: -1, eventually: true, expect: {record: {value: x}}}
    - {op: scan, stale_ms: 0, expect: {records: [{value: x}]}}

- name: large values pass, and the limits are errors
  table: hashed
  steps:
    - {op: write, mutations: [{op: put, key: a, value: "0123456789", repeat: 500000}]}
    - {op: get, key: a, expect: {record: {size: 5000000, length: 5000000}}}
    - {op: get, key: b, expect: {record: null}}
    - {op: write, mutations: [{op: put, key: a, value: x, repeat: 16777217}], expect: {error: TOO_LARGE}}
    - {op: write, mutations: [{op: delete, key: k, repeat: 65535}], expect: {error: TOO_LARGE}}
    - {op: get, table: t-missing, key: a, expect: {error: TABLE_NOT_FOUND}}

- name: a watch reports each change once, and resumes from its cursor
  table: ordered
  steps:
    - {op: write, mutations: [{op: put, key: w0, value: before}]}
    - {op: watch, name: live, span: {prefix: w}}
    - {op: write, mutations: [{op: put, key: x, value: outside}]}
    - {op: write, mutations: [{op: increment, key: w1, by: 4}], expect: {results: [{version: =v1}]}}
    - {op: next, name: live, count: 1, expect: {events: [{type: put, key: [w1, ""], value: "4", version: $v1}], cursor: =cursor}}
    - {op: write, mutations: [{op: expire, key: w1, expire_at_ms: 4102444800000}]}
    - {op: next, name: live, count: 1, expect: {events: [{type: set_expiry, expire_at_ms: 4102444800000}]}}
    - {op: write, mutations: [{op: delete, key: w1}]}
    - {op: next, name: live, count: 1, expect: {events: [{type: delete, key: [w1, ""]}]}}
    - {op: next, name: live, eventually: true, expect: {events: [], watermark_ms: "*"}}
    - {op: watch, name: resumed, span: {prefix: w}, cursor: $cursor}
    - {op: next, name: resumed, count: 2, expect: {events: [{type: set_expiry}, {type: delete}]}}
    - {op: watch, name: all, span: {prefix: w0}, from_start: true}
    - {op: next, name: all, count: 1, expect: {events: [{type: put, value: before}]}}
    - {op: watch, name: other, span: {prefix: x}, cursor: $cursor, expect: {error: INVALID_ARGUMENT}}
    - {op: watch, name: corrupt, cursor: AQID, expect: {error: INVALID_ARGUMENT}}
    - {op: watch, name: ancient, from_ms: 1000000, expect: {error: CURSOR_EXPIRED}}

- name: a user has exactly the rights of its policy
  table: ordered
  steps:
    - {op: write_many, mutations: [{op: put, key: shared1, value: public}, {op: put, key: secret, value: private}]}
    - {as: user, op: watch, name: own, span: {prefix: own}}
    - {as: user, op: write, mutations: [{op: put, key: own1, value: x}, {op: check, key: own2, if_exists: false}]}
    - {as: user, op: next, name: own, count: 1, expect: {events: [{key: [own1, ""]}]}}
    - {as: user, op: get, key: shared1, expect: {record: {value: public}}}
    - {as: user, op: scan, span: {prefix: shared}, expect: {records: [{value: public}]}}
    - {as: user, op: get, key: secret, expect: {error: PERMISSION_DENIED}}
    - {as: user, op: get_many, keys: [own1, secret], expect: {error: PERMISSION_DENIED}}
    - {as: user, op: scan, span: {prefix: s}, expect: {error: PERMISSION_DENIED}}
    - {as: user, op: watch, name: all, expect: {error: PERMISSION_DENIED}}
    - {as: user, op: write, mutations: [{op: delete, key: shared1}], expect: {error: PERMISSION_DENIED}}
    - {as: user, op: delete_range, span: {prefix: shared}, expect: {error: PERMISSION_DENIED}}
    - {as: user, op: get, table: default, key: own1, expect: {error: PERMISSION_DENIED}}
    - {op: scan, expect: {records: [{value: x}, {value: private}, {value: public}]}}

- name: a wrong token is refused, and an unreachable cluster makes no write ambiguous
  table: hashed
  steps:
    - {as: wrong-token, op: get, key: a, expect: {error: UNAUTHENTICATED}}
    - {as: wrong-token, op: write, mutations: [{op: put, key: a, value: x}], expect: {error: UNAUTHENTICATED}}
    - {as: unreachable, op: write, mutations: [{op: put, key: a, value: x}], expect: {error: UNAVAILABLE}}
    - {op: get, key: a, expect: {record: null}}

- name: a scan ends at its limit, and its cursor continues there
  table: ordered
  steps:
    - op: write_many
      mutations: [{op: put, key: a, value: "1"}, {op: put, key: b, value: "2"}, {op: put, key: c, value: "3"}, {op: put, key: z, value: "4"}]
    - {op: scan, limit: 2, expect: {records: [{value: "1"}, {value: "2"}], cursor: =next}}
    - {op: scan, limit: 9, cursor: $next, expect: {records: [{value: "3"}, {value: "4"}], cursor: null}}
    - {op: scan, limit: 3, reverse: true, page_size: 2, expect: {records: [{value: "4"}, {value: "3"}, {value: "2"}]}}

- name: a lock has one holder, and each holder has a greater token
  table: hashed
  steps:
    - {op: holder, key: job, expect: {holder: null}}
    - {op: lock, name: first, key: job, ttl_ms: 120000, label: web 1, expect: {token: =t1, holder_id: =first}}
    - {op: holder, key: job, expect: {holder: {id: $first, label: web 1}}}
    - {op: try_lock, name: second, key: job, expect: {token: null}}
    - {op: lock, name: second, key: job, wait_ms: 100, expect: {error: UNAVAILABLE}}
    - {op: held, name: first, expect: {held: true}}
    - {op: release, name: first}
    - {op: get, key: job, expect: {record: null}}
    - {op: try_lock, name: second, key: job, ttl_ms: 120000, expect: {token: ">t1"}}
    - {op: release, name: second}
    - {op: write, mutations: [{op: put, key: job, value: undb-lock/1 x a holder that has died, ttl_ms: 200}], expect: {results: [{version: =t2}]}}
    - {op: lock, name: third, key: job, ttl_ms: 120000, expect: {token: ">t2"}}
    - {op: release, name: third}
    - {op: write, mutations: [{op: put, key: data, value: precious}]}
    - {op: lock, name: wrong, key: data, expect: {error: WRONG_KIND}}
    - {op: lock, name: wrong, key: job, ttl_ms: 999, expect: {error: INVALID_ARGUMENT}}
    - {as: user, op: lock, name: wrong, key: shared1, expect: {error: PERMISSION_DENIED}}

- name: a lock renews itself, and its holder learns of a loss
  table: hashed
  steps:
    - {op: lock, name: kept, key: kept, ttl_ms: 12000, expect: {token: =token}}
    - {op: lock, name: lost, key: lost, ttl_ms: 12000}
    - {op: write, mutations: [{op: put, key: lost, value: undb-lock/1 x successor}]}
    - {op: get, key: kept, eventually: true, expect: {record: {version: ">token"}}}
    - {op: release, name: kept}
    - {op: await_loss, name: lost}
    - {op: held, name: lost, expect: {held: false}}
    - {op: release, name: lost, expect: {error: LOCK_LOST}}
    - {op: get, key: lost, expect: {record: {value: undb-lock/1 x successor, expire_at_ms: 0}}}

- name: a fenced transaction survives a renewal, and fails after a successor
  table: ordered
  steps:
    - {op: lock, name: fence, key: job, ttl_ms: 120000}
    - op: transact
      steps: [{op: fence, name: fence}, {op: write, mutations: [{op: put, key: a, value: first}, {op: put, key: z, value: first}]}]
      intruder: [{op: expire, key: job, ttl_ms: 120000}]
      expect: {runs: 1}
    - op: transact
      steps: [{op: fence, name: fence}, {op: write, mutations: [{op: put, key: a, value: stale}, {op: put, key: z, value: stale}]}]
      intruder: [{op: put, key: job, value: undb-lock/1 x successor}]
      expect: {error: LOCK_LOST}
    - {op: transact, steps: [{op: fence, name: fence}, {op: get_many, keys: [a]}], expect: {error: LOCK_LOST}}
    - {op: get_many, keys: [a, z], expect: {records: [{value: first}, {value: first}]}}
    - {op: release, name: fence, expect: {error: LOCK_LOST}}

- name: an election has one leader, whom an observer follows
  table: hashed
  steps:
    - {op: observe, name: observer, key: leader, expect: {holder: null}}
    - {op: campaign, name: ada, key: leader, ttl_ms: 120000, label: ada, expect: {token: =token, holder_id: =ada}}
    - {op: leader, key: leader, expect: {holder: {id: $ada, label: ada}}}
    - {op: observe, name: observer, expect: {holder: {label: ada}}}
    - {op: campaign, name: bob, key: leader, wait_ms: 100, expect: {error: UNAVAILABLE}}
    - {op: resign, name: ada}
    - {op: observe, name: observer, expect: {holder: null}}
    - {op: campaign, name: bob, key: leader, ttl_ms: 120000, label: bob, expect: {token: ">token"}}
    - {op: observe, name: observer, expect: {holder: {label: bob}}}
    - {op: resign, name: bob}

- name: only an administrator of a table creates, lists and deletes it
  table: hashed
  steps:
    - {op: create_table, table: $new, expect: {error: PERMISSION_DENIED}}
    - {as: user, op: create_table, table: $new, expect: {error: PERMISSION_DENIED}}
    - {as: admin, op: create_table, table: t-forbidden, expect: {error: PERMISSION_DENIED}}
    - {as: admin, op: create_table, table: $new, replicas: 2, expect: {error: INVALID_ARGUMENT}}
    - {as: admin, op: create_table, table: $new, shards: 2, replicas: 1, ttl_ms: 3600000}
    - {as: admin, op: write, table: $new, mutations: [{op: put, key: a, value: old}]}
    - {as: admin, op: get, table: $new, key: a, expect: {record: {expire_at_ms: ">zero"}}}
    - {as: admin, op: create_table, table: $new, expect: {error: ALREADY_EXISTS}}
    - {as: admin, op: create_table, table: $new, if_not_exists: true}
    - {as: admin, op: list_tables, table: $new, expect: {table: {id: =id, ordered: false, shards: 2, replicas: 1}}}
    - {as: user, op: list_tables, expect: {names: []}}
    - {op: list_tables, expect: {error: PERMISSION_DENIED}}
    - {op: delete_table, table: $new, expect: {error: PERMISSION_DENIED}}
    - {as: user, op: delete_table, expect: {error: PERMISSION_DENIED}}
    - {as: admin, op: delete_table, table: $new}
    - {as: admin, op: list_tables, table: $new, expect: {table: null}}
    - {as: admin, op: delete_table, table: $new, expect: {error: TABLE_NOT_FOUND}}
    - {as: admin, op: create_table, table: $new, replicas: 1}
    - {as: admin, op: get, table: $new, key: a, expect: {record: null}}
    - {as: admin, op: list_tables, table: $new, expect: {table: {id: ">id", ordered: true}}}
    - {as: admin, op: delete_table, table: $new, now: true}
    - {as: admin, op: get, table: $new, key: a, eventually: true, expect: {error: TABLE_NOT_FOUND}}

- name: a cursor and an observer stay with their table, and new calls follow its name
  table: hashed
  steps:
    - {as: admin, op: create_table, table: $new, replicas: 1}
    - {as: admin, op: write_many, table: $new, mutations: [{op: put, key: a, value: old}, {op: put, key: b, value: old}, {op: put, key: job, value: undb-lock/1 x old}]}
    - {as: admin, op: scan, table: $new, limit: 1, expect: {cursor: =forward}}
    - {as: admin, op: scan, table: $new, limit: 1, reverse: true, expect: {cursor: =backward}}
    - {as: admin, op: observe, table: $new, name: old, key: job, expect: {holder: {label: old}}}
    - {as: admin, op: delete_table, table: $new}
    - {as: admin, op: create_table, table: $new, replicas: 1}
    - {as: admin, op: transact, table: $new, steps: [{op: get_many, keys: [a]}, {op: write, mutations: [{op: put, key: c, value: new}]}], expect: {reads: [[null]]}}
    - {as: admin, op: scan, table: $new, cursor: $forward, expect: {error: TABLE_NOT_FOUND}}
    - {as: admin, op: scan, table: $new, cursor: $backward, reverse: true, expect: {error: TABLE_NOT_FOUND}}
    - {as: admin, op: observe, table: $new, name: old, expect: {error: TABLE_NOT_FOUND}}
    - {as: admin, op: scan, table: $new, expect: {records: [{value: new}], cursor: null}}
    # Earlier releases saved a plain position.
    - {as: admin, op: scan, table: $new, cursor: "c\0\x01", expect: {records: [{value: new}]}}
    - {as: admin, op: create_table, table: $new, literal_keys: true, if_not_exists: true}
    - {as: admin, op: delete_table, table: $new}

- name: a key with braces has one name for all clients
  table: ordered
  steps:
    - {op: watch, name: users, span: {prefix: "user:"}}
    - {op: write, mutations: [{op: put, key: "user:{42}:a", value: sdk}, {op: put, key: "invoice:{user:42}", value: other}]}
    - {redis: "GET user:{42}:a", expect: {reply: sdk}}
    - {redis: "SET user:{7}:c redis"}
    - {op: next, name: users, count: 2, expect: {events: [{key: ["user:{42}:a", ""]}, {key: ["user:{7}:c", ""]}]}}
    - {op: scan, span: {prefix: "user:"}, expect: {records: [{value: sdk}, {key: ["user:{7}:c", ""], value: redis}]}}
    - {op: transact, steps: [{op: scan, span: {prefix: "user:"}, limit: 1}], expect: {reads: [[{value: sdk}]]}}
    - {op: delete_prefix, key: "user:", expect: {deleted: 2}}
    - {op: scan, expect: {records: [{value: other}]}}

- name: a batch is atomic across shards
  table: ordered
  steps:
    - op: write
      mutations: [{op: put, key: z, value: last}, {op: increment, key: a, by: 2}, {op: increment, key: z2, by: 3}, {op: increment, key: a, by: 5}]
      expect: {results: ["*", {number: 2}, {number: 3}, {number: 7}]}
    - {op: write, mutations: [{op: put, key: z, value: changed, if_exists: false}, {op: delete, key: a}], expect: {error: CONDITION_FAILED, index: 0, current: {key: [z, ""]}}}
    - {op: get_many, keys: [a, z], expect: {records: [{value: "7"}, {value: last}]}}

- name: a range delete selects Redis keys by their names, and an empty prefix is refused
  table: ordered
  steps:
    - {op: write_many, mutations: [{op: put, key: "invoice:{user:42}", value: kept}, {op: put, key: "user:1", value: gone}]}
    - {op: delete_prefix, key: "", expect: {error: INVALID_ARGUMENT}}
    - {op: delete_range, span: {prefix: ""}, expect: {error: INVALID_ARGUMENT}}
    - {op: delete_prefix, key: "user:", expect: {deleted: 1}}
    - {op: delete_range, span: {between: [u, v]}, expect: {deleted: 0}}
    - {op: scan, expect: {records: [{value: kept}]}}

- name: a paged Redis string is returned whole or refused, and its pages are hidden
  table: ordered
  steps:
    - {op: write, mutations: [{op: put, key: paged, value: x, repeat: 40000}]}
    - {op: watch, name: paged, span: {prefix: paged}}
    - {redis: SETRANGE paged 40000 end}
    - {only: &direct [Rust, Go], op: get, key: paged, expect: {error: WRONG_KIND}}
    - {only: *direct, op: scan, expect: {error: WRONG_KIND}}
    - {only: *direct, op: transact, steps: [{op: scan, span: {prefix: p}, limit: 5}], expect: {error: WRONG_KIND}}
    - {only: &proxied [RustGateway, Python, PythonAsyncio, Java], op: get, key: paged, expect: {record: {length: 40003}}}
    - {only: *proxied, op: scan, expect: {records: [{length: 40003}]}}
    - {only: *proxied, op: transact, steps: [{op: scan, span: {prefix: p}, limit: 5}], expect: {reads: [[{length: 40003}]]}}
    - {op: scan, keys_only: true, expect: {records: [{key: [paged, ""]}]}}
    - {op: next, name: paged, count: 1, expect: {events: [{type: put, key: [paged, ""], length: 0}]}}
    - {op: write, mutations: [{op: put, key: paged, value: short, return_previous: true}], expect: {error: WRONG_KIND}}
    - {op: delete_range, span: {within: [paged, "\x03"]}, expect: {error: WRONG_KIND}}
    - {redis: GETRANGE paged 40000 -1, expect: {reply: end}}

- name: a Redis collection has a name and a type but no value, and is changed only as a whole
  table: ordered
  steps:
    - {op: watch, name: hash, span: {prefix: h}}
    - {redis: HSET h a one b two}
    - {redis: RPUSH h-list first second}
    - {op: next, name: hash, count: 2, expect: {events: [{type: put, key: [h, ""], length: 0}, {key: [h-list, ""], length: 0}]}}
    - {redis: HSET h b changed}
    - {op: next, name: hash, count: 1, expect: {events: [{type: put, key: [h, ""], length: 0}]}}
    - {op: get, key: h, expect: {error: WRONG_KIND}}
    - {op: get_many, keys: [a, h-list], expect: {error: WRONG_KIND}}
    - {op: scan, expect: {records: &collections [{key: [h, ""], length: 0}, {key: [h-list, ""], length: 0}]}}
    - {op: transact, steps: [{op: scan, span: {prefix: h}, limit: 5}], expect: {reads: [*collections]}}
    - {op: transact, steps: [{op: scan, span: {prefix: h}, limit: 5}, {op: get_many, keys: [h]}], expect: {error: WRONG_KIND}}
    - {op: read_snapshot, keys: [h-list], expect: {error: WRONG_KIND}}
    - {redis: HGET h a, expect: {reply: one}}
    - {op: write, mutations: [{op: put, key: h, value: plain, return_previous: true}], expect: {results: [{previous: {length: 0}}]}}
    - {op: get, key: h, expect: {record: {value: plain}}}

- name: a cancelled wait for a lock leaves no record
  table: hashed
  steps:
    # The synchronous Python API has no cancellation.
    - only: [Rust, RustGateway, Go, PythonAsyncio, Java]
      op: abandon
      key: job
      ttl_ms: 3600000
      after_us: [500, 1000, 1500, 2000, 3000, 4000, 6000, 8000, 12000, 16000, 24000, 32000, 64000]
    # These writes follow the cancelled ones through the same shard. A client looks for a cancelled write for only ten seconds, so a
    # record may rightly remain if the shard has stalled for that long.
    - {op: lock, name: last, key: job, ttl_ms: 120000}
    - {op: release, name: last, restart_after_ms: 8000}
    - {op: scan, eventually: true, expect: {records: []}}

- name: a client holds a lock before an outage
  table: hashed
  steps:
    - {as: impatient, op: lock, table: $fragile, name: outage, key: $new, ttl_ms: 3600000, eventually: true}

- name: a write that cannot reach its shard has a definite outcome
  table: hashed
  phase: outage
  steps:
    - {as: impatient, op: release, table: $fragile, name: outage, expect: {error: "*"}}
    # An overloaded machine can make a single attempt ambiguous.
    - {as: impatient, op: write, table: $fragile, mutations: [{op: put, key: a, value: never}], eventually: true, expect: {error: UNAVAILABLE}}
    - as: impatient
      op: transact
      table: default
      steps: [{op: write, mutations: [{op: put, key: $new, value: never}]}, {op: write, table: $fragile, mutations: [{op: put, key: a, value: never}]}]
      eventually: true
      expect: {error: UNAVAILABLE}

- name: after an outage, refused writes are absent and a failed release is completed
  table: hashed
  phase: recovered
  steps:
    - {op: get, table: $fragile, key: a, expect: {record: null}}
    - {op: get, table: default, key: $new, expect: {record: null}}
    # In Rust, a release consumes the lock, and is repeated in the background.
    - {only: [Go, Python, PythonAsyncio, Java], as: impatient, op: release, name: outage, eventually: true}
    - {op: holder, table: $fragile, key: $new, eventually: true, expect: {holder: null}}
