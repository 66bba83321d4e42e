from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Site(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SITE_UNSPECIFIED: _ClassVar[Site]
    SITE_LOCAL: _ClassVar[Site]
    SITE_PRIMARY: _ClassVar[Site]
SITE_UNSPECIFIED: Site
SITE_LOCAL: Site
SITE_PRIMARY: Site

class Key(_message.Message):
    __slots__ = ("key", "sort_key")
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    sort_key: bytes
    def __init__(self, key: _Optional[bytes] = ..., sort_key: _Optional[bytes] = ...) -> None: ...

class Record(_message.Message):
    __slots__ = ("value", "version", "expire_at_ms", "kind", "value_len")
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_AT_MS_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    VALUE_LEN_FIELD_NUMBER: _ClassVar[int]
    value: bytes
    version: int
    expire_at_ms: int
    kind: int
    value_len: int
    def __init__(self, value: _Optional[bytes] = ..., version: _Optional[int] = ..., expire_at_ms: _Optional[int] = ..., kind: _Optional[int] = ..., value_len: _Optional[int] = ...) -> None: ...

class ReadOptions(_message.Message):
    __slots__ = ("no_value", "max_staleness_ms", "any_staleness", "site", "with_checks")
    NO_VALUE_FIELD_NUMBER: _ClassVar[int]
    MAX_STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    ANY_STALENESS_FIELD_NUMBER: _ClassVar[int]
    SITE_FIELD_NUMBER: _ClassVar[int]
    WITH_CHECKS_FIELD_NUMBER: _ClassVar[int]
    no_value: bool
    max_staleness_ms: int
    any_staleness: bool
    site: Site
    with_checks: bool
    def __init__(self, no_value: _Optional[bool] = ..., max_staleness_ms: _Optional[int] = ..., any_staleness: _Optional[bool] = ..., site: _Optional[_Union[Site, str]] = ..., with_checks: _Optional[bool] = ...) -> None: ...

class IdempotencyKey(_message.Message):
    __slots__ = ("id", "created_ms", "sequence", "link_term")
    ID_FIELD_NUMBER: _ClassVar[int]
    CREATED_MS_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    LINK_TERM_FIELD_NUMBER: _ClassVar[int]
    id: str
    created_ms: int
    sequence: int
    link_term: int
    def __init__(self, id: _Optional[str] = ..., created_ms: _Optional[int] = ..., sequence: _Optional[int] = ..., link_term: _Optional[int] = ...) -> None: ...

class Condition(_message.Message):
    __slots__ = ("exists", "version", "value")
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    exists: bool
    version: int
    value: bytes
    def __init__(self, exists: _Optional[bool] = ..., version: _Optional[int] = ..., value: _Optional[bytes] = ...) -> None: ...

class Expiry(_message.Message):
    __slots__ = ("ttl_ms", "expire_at_ms", "never", "keep")
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_AT_MS_FIELD_NUMBER: _ClassVar[int]
    NEVER_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    ttl_ms: int
    expire_at_ms: int
    never: bool
    keep: bool
    def __init__(self, ttl_ms: _Optional[int] = ..., expire_at_ms: _Optional[int] = ..., never: _Optional[bool] = ..., keep: _Optional[bool] = ...) -> None: ...

class Span(_message.Message):
    __slots__ = ("prefix", "between", "within", "sort_between", "all")
    class Between(_message.Message):
        __slots__ = ("start", "end")
        START_FIELD_NUMBER: _ClassVar[int]
        END_FIELD_NUMBER: _ClassVar[int]
        start: Key
        end: Key
        def __init__(self, start: _Optional[_Union[Key, _Mapping]] = ..., end: _Optional[_Union[Key, _Mapping]] = ...) -> None: ...
    class Within(_message.Message):
        __slots__ = ("key", "sort_key_prefix")
        KEY_FIELD_NUMBER: _ClassVar[int]
        SORT_KEY_PREFIX_FIELD_NUMBER: _ClassVar[int]
        key: bytes
        sort_key_prefix: bytes
        def __init__(self, key: _Optional[bytes] = ..., sort_key_prefix: _Optional[bytes] = ...) -> None: ...
    class SortBetween(_message.Message):
        __slots__ = ("key", "start", "end")
        KEY_FIELD_NUMBER: _ClassVar[int]
        START_FIELD_NUMBER: _ClassVar[int]
        END_FIELD_NUMBER: _ClassVar[int]
        key: bytes
        start: bytes
        end: bytes
        def __init__(self, key: _Optional[bytes] = ..., start: _Optional[bytes] = ..., end: _Optional[bytes] = ...) -> None: ...
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    BETWEEN_FIELD_NUMBER: _ClassVar[int]
    WITHIN_FIELD_NUMBER: _ClassVar[int]
    SORT_BETWEEN_FIELD_NUMBER: _ClassVar[int]
    ALL_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    between: Span.Between
    within: Span.Within
    sort_between: Span.SortBetween
    all: bool
    def __init__(self, prefix: _Optional[bytes] = ..., between: _Optional[_Union[Span.Between, _Mapping]] = ..., within: _Optional[_Union[Span.Within, _Mapping]] = ..., sort_between: _Optional[_Union[Span.SortBetween, _Mapping]] = ..., all: _Optional[bool] = ...) -> None: ...

class Error(_message.Message):
    __slots__ = ("code", "kind", "message", "retry_after_ms", "next_key")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        KIND_UNSPECIFIED: _ClassVar[Error.Kind]
        KIND_RETRY: _ClassVar[Error.Kind]
        KIND_AMBIGUOUS: _ClassVar[Error.Kind]
        KIND_REJECTED: _ClassVar[Error.Kind]
        KIND_FATAL: _ClassVar[Error.Kind]
    KIND_UNSPECIFIED: Error.Kind
    KIND_RETRY: Error.Kind
    KIND_AMBIGUOUS: Error.Kind
    KIND_REJECTED: Error.Kind
    KIND_FATAL: Error.Kind
    class NextKey(_message.Message):
        __slots__ = ("created_ms", "link_term")
        CREATED_MS_FIELD_NUMBER: _ClassVar[int]
        LINK_TERM_FIELD_NUMBER: _ClassVar[int]
        created_ms: int
        link_term: int
        def __init__(self, created_ms: _Optional[int] = ..., link_term: _Optional[int] = ...) -> None: ...
    CODE_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    NEXT_KEY_FIELD_NUMBER: _ClassVar[int]
    code: str
    kind: Error.Kind
    message: str
    retry_after_ms: int
    next_key: Error.NextKey
    def __init__(self, code: _Optional[str] = ..., kind: _Optional[_Union[Error.Kind, str]] = ..., message: _Optional[str] = ..., retry_after_ms: _Optional[int] = ..., next_key: _Optional[_Union[Error.NextKey, _Mapping]] = ...) -> None: ...

class DescribeRequest(_message.Message):
    __slots__ = ("table",)
    TABLE_FIELD_NUMBER: _ClassVar[int]
    table: str
    def __init__(self, table: _Optional[str] = ...) -> None: ...

class DescribeResponse(_message.Message):
    __slots__ = ("cluster_id", "now_ms", "user", "table_id", "ordered", "shards", "hash_tags", "active_active", "link_term")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NOW_MS_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    TABLE_ID_FIELD_NUMBER: _ClassVar[int]
    ORDERED_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    HASH_TAGS_FIELD_NUMBER: _ClassVar[int]
    ACTIVE_ACTIVE_FIELD_NUMBER: _ClassVar[int]
    LINK_TERM_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    now_ms: int
    user: str
    table_id: int
    ordered: bool
    shards: int
    hash_tags: bool
    active_active: bool
    link_term: int
    def __init__(self, cluster_id: _Optional[str] = ..., now_ms: _Optional[int] = ..., user: _Optional[str] = ..., table_id: _Optional[int] = ..., ordered: _Optional[bool] = ..., shards: _Optional[int] = ..., hash_tags: _Optional[bool] = ..., active_active: _Optional[bool] = ..., link_term: _Optional[int] = ...) -> None: ...

class GetRequest(_message.Message):
    __slots__ = ("table", "key", "sort_key", "options")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_KEY_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    table: str
    key: bytes
    sort_key: bytes
    options: ReadOptions
    def __init__(self, table: _Optional[str] = ..., key: _Optional[bytes] = ..., sort_key: _Optional[bytes] = ..., options: _Optional[_Union[ReadOptions, _Mapping]] = ...) -> None: ...

class GetResponse(_message.Message):
    __slots__ = ("record", "check")
    RECORD_FIELD_NUMBER: _ClassVar[int]
    CHECK_FIELD_NUMBER: _ClassVar[int]
    record: Record
    check: bytes
    def __init__(self, record: _Optional[_Union[Record, _Mapping]] = ..., check: _Optional[bytes] = ...) -> None: ...

class MultiGetRequest(_message.Message):
    __slots__ = ("table", "keys", "options")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    table: str
    keys: _containers.RepeatedCompositeFieldContainer[Key]
    options: ReadOptions
    def __init__(self, table: _Optional[str] = ..., keys: _Optional[_Iterable[_Union[Key, _Mapping]]] = ..., options: _Optional[_Union[ReadOptions, _Mapping]] = ...) -> None: ...

class MultiGetResponse(_message.Message):
    __slots__ = ("results", "snapshot")
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[GetResponse]
    snapshot: bool
    def __init__(self, results: _Optional[_Iterable[_Union[GetResponse, _Mapping]]] = ..., snapshot: _Optional[bool] = ...) -> None: ...

class StreamGetsRequest(_message.Message):
    __slots__ = ("table", "options", "gets")
    class Get(_message.Message):
        __slots__ = ("id", "key", "sort_key")
        ID_FIELD_NUMBER: _ClassVar[int]
        KEY_FIELD_NUMBER: _ClassVar[int]
        SORT_KEY_FIELD_NUMBER: _ClassVar[int]
        id: int
        key: bytes
        sort_key: bytes
        def __init__(self, id: _Optional[int] = ..., key: _Optional[bytes] = ..., sort_key: _Optional[bytes] = ...) -> None: ...
    TABLE_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    GETS_FIELD_NUMBER: _ClassVar[int]
    table: str
    options: ReadOptions
    gets: _containers.RepeatedCompositeFieldContainer[StreamGetsRequest.Get]
    def __init__(self, table: _Optional[str] = ..., options: _Optional[_Union[ReadOptions, _Mapping]] = ..., gets: _Optional[_Iterable[_Union[StreamGetsRequest.Get, _Mapping]]] = ...) -> None: ...

class StreamGetsResponse(_message.Message):
    __slots__ = ("results",)
    class Result(_message.Message):
        __slots__ = ("id", "record", "error", "too_large")
        ID_FIELD_NUMBER: _ClassVar[int]
        RECORD_FIELD_NUMBER: _ClassVar[int]
        ERROR_FIELD_NUMBER: _ClassVar[int]
        TOO_LARGE_FIELD_NUMBER: _ClassVar[int]
        id: int
        record: Record
        error: Error
        too_large: bool
        def __init__(self, id: _Optional[int] = ..., record: _Optional[_Union[Record, _Mapping]] = ..., error: _Optional[_Union[Error, _Mapping]] = ..., too_large: _Optional[bool] = ...) -> None: ...
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[StreamGetsResponse.Result]
    def __init__(self, results: _Optional[_Iterable[_Union[StreamGetsResponse.Result, _Mapping]]] = ...) -> None: ...

class PutRequest(_message.Message):
    __slots__ = ("table", "key", "sort_key", "value", "expiry", "condition", "return_previous", "idempotency_key")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    RETURN_PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    table: str
    key: bytes
    sort_key: bytes
    value: bytes
    expiry: Expiry
    condition: Condition
    return_previous: bool
    idempotency_key: IdempotencyKey
    def __init__(self, table: _Optional[str] = ..., key: _Optional[bytes] = ..., sort_key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ..., condition: _Optional[_Union[Condition, _Mapping]] = ..., return_previous: _Optional[bool] = ..., idempotency_key: _Optional[_Union[IdempotencyKey, _Mapping]] = ...) -> None: ...

class DeleteRequest(_message.Message):
    __slots__ = ("table", "key", "sort_key", "condition", "return_previous", "idempotency_key")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_KEY_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    RETURN_PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    table: str
    key: bytes
    sort_key: bytes
    condition: Condition
    return_previous: bool
    idempotency_key: IdempotencyKey
    def __init__(self, table: _Optional[str] = ..., key: _Optional[bytes] = ..., sort_key: _Optional[bytes] = ..., condition: _Optional[_Union[Condition, _Mapping]] = ..., return_previous: _Optional[bool] = ..., idempotency_key: _Optional[_Union[IdempotencyKey, _Mapping]] = ...) -> None: ...

class IncrementRequest(_message.Message):
    __slots__ = ("table", "key", "sort_key", "by", "initial", "ttl_ms", "condition", "idempotency_key")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_KEY_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    INITIAL_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    table: str
    key: bytes
    sort_key: bytes
    by: int
    initial: int
    ttl_ms: int
    condition: Condition
    idempotency_key: IdempotencyKey
    def __init__(self, table: _Optional[str] = ..., key: _Optional[bytes] = ..., sort_key: _Optional[bytes] = ..., by: _Optional[int] = ..., initial: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., condition: _Optional[_Union[Condition, _Mapping]] = ..., idempotency_key: _Optional[_Union[IdempotencyKey, _Mapping]] = ...) -> None: ...

class SetExpiryRequest(_message.Message):
    __slots__ = ("table", "key", "sort_key", "expiry", "condition", "idempotency_key")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_KEY_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    table: str
    key: bytes
    sort_key: bytes
    expiry: Expiry
    condition: Condition
    idempotency_key: IdempotencyKey
    def __init__(self, table: _Optional[str] = ..., key: _Optional[bytes] = ..., sort_key: _Optional[bytes] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ..., condition: _Optional[_Union[Condition, _Mapping]] = ..., idempotency_key: _Optional[_Union[IdempotencyKey, _Mapping]] = ...) -> None: ...

class MutationResult(_message.Message):
    __slots__ = ("version", "existed", "number", "previous")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    version: int
    existed: bool
    number: int
    previous: Record
    def __init__(self, version: _Optional[int] = ..., existed: _Optional[bool] = ..., number: _Optional[int] = ..., previous: _Optional[_Union[Record, _Mapping]] = ...) -> None: ...

class WriteResponse(_message.Message):
    __slots__ = ("applied", "result", "current")
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    result: MutationResult
    current: Record
    def __init__(self, applied: _Optional[bool] = ..., result: _Optional[_Union[MutationResult, _Mapping]] = ..., current: _Optional[_Union[Record, _Mapping]] = ...) -> None: ...

class Mutation(_message.Message):
    __slots__ = ("key", "sort_key", "condition", "return_previous", "local", "put", "delete", "increment", "set_expiry", "check")
    class Put(_message.Message):
        __slots__ = ("value", "expiry", "kind")
        VALUE_FIELD_NUMBER: _ClassVar[int]
        EXPIRY_FIELD_NUMBER: _ClassVar[int]
        KIND_FIELD_NUMBER: _ClassVar[int]
        value: bytes
        expiry: Expiry
        kind: int
        def __init__(self, value: _Optional[bytes] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ..., kind: _Optional[int] = ...) -> None: ...
    class Delete(_message.Message):
        __slots__ = ()
        def __init__(self) -> None: ...
    class Increment(_message.Message):
        __slots__ = ("by", "initial", "ttl_ms")
        BY_FIELD_NUMBER: _ClassVar[int]
        INITIAL_FIELD_NUMBER: _ClassVar[int]
        TTL_MS_FIELD_NUMBER: _ClassVar[int]
        by: int
        initial: int
        ttl_ms: int
        def __init__(self, by: _Optional[int] = ..., initial: _Optional[int] = ..., ttl_ms: _Optional[int] = ...) -> None: ...
    class Check(_message.Message):
        __slots__ = ()
        def __init__(self) -> None: ...
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_KEY_FIELD_NUMBER: _ClassVar[int]
    CONDITION_FIELD_NUMBER: _ClassVar[int]
    RETURN_PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    LOCAL_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    INCREMENT_FIELD_NUMBER: _ClassVar[int]
    SET_EXPIRY_FIELD_NUMBER: _ClassVar[int]
    CHECK_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    sort_key: bytes
    condition: Condition
    return_previous: bool
    local: bool
    put: Mutation.Put
    delete: Mutation.Delete
    increment: Mutation.Increment
    set_expiry: Expiry
    check: Mutation.Check
    def __init__(self, key: _Optional[bytes] = ..., sort_key: _Optional[bytes] = ..., condition: _Optional[_Union[Condition, _Mapping]] = ..., return_previous: _Optional[bool] = ..., local: _Optional[bool] = ..., put: _Optional[_Union[Mutation.Put, _Mapping]] = ..., delete: _Optional[_Union[Mutation.Delete, _Mapping]] = ..., increment: _Optional[_Union[Mutation.Increment, _Mapping]] = ..., set_expiry: _Optional[_Union[Expiry, _Mapping]] = ..., check: _Optional[_Union[Mutation.Check, _Mapping]] = ...) -> None: ...

class BatchRequest(_message.Message):
    __slots__ = ("table", "mutations", "idempotency_key", "site", "omit_versions", "table_id")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    MUTATIONS_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    SITE_FIELD_NUMBER: _ClassVar[int]
    OMIT_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    TABLE_ID_FIELD_NUMBER: _ClassVar[int]
    table: str
    mutations: _containers.RepeatedCompositeFieldContainer[Mutation]
    idempotency_key: IdempotencyKey
    site: Site
    omit_versions: bool
    table_id: int
    def __init__(self, table: _Optional[str] = ..., mutations: _Optional[_Iterable[_Union[Mutation, _Mapping]]] = ..., idempotency_key: _Optional[_Union[IdempotencyKey, _Mapping]] = ..., site: _Optional[_Union[Site, str]] = ..., omit_versions: _Optional[bool] = ..., table_id: _Optional[int] = ...) -> None: ...

class BatchResponse(_message.Message):
    __slots__ = ("applied", "results", "failed_index", "current", "now_ms")
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    FAILED_INDEX_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    NOW_MS_FIELD_NUMBER: _ClassVar[int]
    applied: bool
    results: _containers.RepeatedCompositeFieldContainer[MutationResult]
    failed_index: int
    current: Record
    now_ms: int
    def __init__(self, applied: _Optional[bool] = ..., results: _Optional[_Iterable[_Union[MutationResult, _Mapping]]] = ..., failed_index: _Optional[int] = ..., current: _Optional[_Union[Record, _Mapping]] = ..., now_ms: _Optional[int] = ...) -> None: ...

class CommitRequest(_message.Message):
    __slots__ = ("checks", "writes", "idempotency_key", "return_results", "began_ms")
    class Write(_message.Message):
        __slots__ = ("table", "mutation")
        TABLE_FIELD_NUMBER: _ClassVar[int]
        MUTATION_FIELD_NUMBER: _ClassVar[int]
        table: str
        mutation: Mutation
        def __init__(self, table: _Optional[str] = ..., mutation: _Optional[_Union[Mutation, _Mapping]] = ...) -> None: ...
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    RETURN_RESULTS_FIELD_NUMBER: _ClassVar[int]
    BEGAN_MS_FIELD_NUMBER: _ClassVar[int]
    checks: _containers.RepeatedScalarFieldContainer[bytes]
    writes: _containers.RepeatedCompositeFieldContainer[CommitRequest.Write]
    idempotency_key: IdempotencyKey
    return_results: bool
    began_ms: int
    def __init__(self, checks: _Optional[_Iterable[bytes]] = ..., writes: _Optional[_Iterable[_Union[CommitRequest.Write, _Mapping]]] = ..., idempotency_key: _Optional[_Union[IdempotencyKey, _Mapping]] = ..., return_results: _Optional[bool] = ..., began_ms: _Optional[int] = ...) -> None: ...

class CommitResponse(_message.Message):
    __slots__ = ("outcome", "version", "results", "failed_index", "current", "now_ms")
    class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        OUTCOME_UNSPECIFIED: _ClassVar[CommitResponse.Outcome]
        OUTCOME_COMMITTED: _ClassVar[CommitResponse.Outcome]
        OUTCOME_CONFLICT: _ClassVar[CommitResponse.Outcome]
        OUTCOME_CONDITION_FAILED: _ClassVar[CommitResponse.Outcome]
    OUTCOME_UNSPECIFIED: CommitResponse.Outcome
    OUTCOME_COMMITTED: CommitResponse.Outcome
    OUTCOME_CONFLICT: CommitResponse.Outcome
    OUTCOME_CONDITION_FAILED: CommitResponse.Outcome
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    FAILED_INDEX_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    NOW_MS_FIELD_NUMBER: _ClassVar[int]
    outcome: CommitResponse.Outcome
    version: int
    results: _containers.RepeatedCompositeFieldContainer[MutationResult]
    failed_index: int
    current: Record
    now_ms: int
    def __init__(self, outcome: _Optional[_Union[CommitResponse.Outcome, str]] = ..., version: _Optional[int] = ..., results: _Optional[_Iterable[_Union[MutationResult, _Mapping]]] = ..., failed_index: _Optional[int] = ..., current: _Optional[_Union[Record, _Mapping]] = ..., now_ms: _Optional[int] = ...) -> None: ...

class DeleteRangeRequest(_message.Message):
    __slots__ = ("table", "span", "site")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    SPAN_FIELD_NUMBER: _ClassVar[int]
    SITE_FIELD_NUMBER: _ClassVar[int]
    table: str
    span: Span
    site: Site
    def __init__(self, table: _Optional[str] = ..., span: _Optional[_Union[Span, _Mapping]] = ..., site: _Optional[_Union[Site, str]] = ...) -> None: ...

class DeleteRangeResponse(_message.Message):
    __slots__ = ("deleted",)
    DELETED_FIELD_NUMBER: _ClassVar[int]
    deleted: int
    def __init__(self, deleted: _Optional[int] = ...) -> None: ...

class ScanRequest(_message.Message):
    __slots__ = ("table", "span", "options", "reverse", "limit", "page_size", "page_bytes", "cursor")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    SPAN_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_BYTES_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    table: str
    span: Span
    options: ReadOptions
    reverse: bool
    limit: int
    page_size: int
    page_bytes: int
    cursor: bytes
    def __init__(self, table: _Optional[str] = ..., span: _Optional[_Union[Span, _Mapping]] = ..., options: _Optional[_Union[ReadOptions, _Mapping]] = ..., reverse: _Optional[bool] = ..., limit: _Optional[int] = ..., page_size: _Optional[int] = ..., page_bytes: _Optional[int] = ..., cursor: _Optional[bytes] = ...) -> None: ...

class ScanResponse(_message.Message):
    __slots__ = ("entries", "cursor", "check")
    class Entry(_message.Message):
        __slots__ = ("key", "sort_key", "record")
        KEY_FIELD_NUMBER: _ClassVar[int]
        SORT_KEY_FIELD_NUMBER: _ClassVar[int]
        RECORD_FIELD_NUMBER: _ClassVar[int]
        key: bytes
        sort_key: bytes
        record: Record
        def __init__(self, key: _Optional[bytes] = ..., sort_key: _Optional[bytes] = ..., record: _Optional[_Union[Record, _Mapping]] = ...) -> None: ...
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    CHECK_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[ScanResponse.Entry]
    cursor: bytes
    check: bytes
    def __init__(self, entries: _Optional[_Iterable[_Union[ScanResponse.Entry, _Mapping]]] = ..., cursor: _Optional[bytes] = ..., check: _Optional[bytes] = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ("table", "span", "from_start", "from_ms", "cursor")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    SPAN_FIELD_NUMBER: _ClassVar[int]
    FROM_START_FIELD_NUMBER: _ClassVar[int]
    FROM_MS_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    table: str
    span: Span
    from_start: bool
    from_ms: int
    cursor: str
    def __init__(self, table: _Optional[str] = ..., span: _Optional[_Union[Span, _Mapping]] = ..., from_start: _Optional[bool] = ..., from_ms: _Optional[int] = ..., cursor: _Optional[str] = ...) -> None: ...

class WatchResponse(_message.Message):
    __slots__ = ("events", "cursor", "watermark_ms")
    class Event(_message.Message):
        __slots__ = ("type", "key", "sort_key", "record", "position", "time_ms", "coalesced")
        class Type(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
            __slots__ = ()
            TYPE_UNSPECIFIED: _ClassVar[WatchResponse.Event.Type]
            TYPE_PUT: _ClassVar[WatchResponse.Event.Type]
            TYPE_DELETE: _ClassVar[WatchResponse.Event.Type]
            TYPE_EXPIRE: _ClassVar[WatchResponse.Event.Type]
            TYPE_SET_EXPIRY: _ClassVar[WatchResponse.Event.Type]
        TYPE_UNSPECIFIED: WatchResponse.Event.Type
        TYPE_PUT: WatchResponse.Event.Type
        TYPE_DELETE: WatchResponse.Event.Type
        TYPE_EXPIRE: WatchResponse.Event.Type
        TYPE_SET_EXPIRY: WatchResponse.Event.Type
        TYPE_FIELD_NUMBER: _ClassVar[int]
        KEY_FIELD_NUMBER: _ClassVar[int]
        SORT_KEY_FIELD_NUMBER: _ClassVar[int]
        RECORD_FIELD_NUMBER: _ClassVar[int]
        POSITION_FIELD_NUMBER: _ClassVar[int]
        TIME_MS_FIELD_NUMBER: _ClassVar[int]
        COALESCED_FIELD_NUMBER: _ClassVar[int]
        type: WatchResponse.Event.Type
        key: bytes
        sort_key: bytes
        record: Record
        position: int
        time_ms: int
        coalesced: bool
        def __init__(self, type: _Optional[_Union[WatchResponse.Event.Type, str]] = ..., key: _Optional[bytes] = ..., sort_key: _Optional[bytes] = ..., record: _Optional[_Union[Record, _Mapping]] = ..., position: _Optional[int] = ..., time_ms: _Optional[int] = ..., coalesced: _Optional[bool] = ...) -> None: ...
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    WATERMARK_MS_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedCompositeFieldContainer[WatchResponse.Event]
    cursor: str
    watermark_ms: int
    def __init__(self, events: _Optional[_Iterable[_Union[WatchResponse.Event, _Mapping]]] = ..., cursor: _Optional[str] = ..., watermark_ms: _Optional[int] = ...) -> None: ...

class TableSettings(_message.Message):
    __slots__ = ("hashed", "shards", "split_keys", "replicas", "store_cluster", "ttl_seconds", "quota_bytes", "change_retention_seconds", "literal_keys")
    HASHED_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    SPLIT_KEYS_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    STORE_CLUSTER_FIELD_NUMBER: _ClassVar[int]
    TTL_SECONDS_FIELD_NUMBER: _ClassVar[int]
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    CHANGE_RETENTION_SECONDS_FIELD_NUMBER: _ClassVar[int]
    LITERAL_KEYS_FIELD_NUMBER: _ClassVar[int]
    hashed: bool
    shards: int
    split_keys: _containers.RepeatedScalarFieldContainer[str]
    replicas: int
    store_cluster: str
    ttl_seconds: int
    quota_bytes: int
    change_retention_seconds: int
    literal_keys: bool
    def __init__(self, hashed: _Optional[bool] = ..., shards: _Optional[int] = ..., split_keys: _Optional[_Iterable[str]] = ..., replicas: _Optional[int] = ..., store_cluster: _Optional[str] = ..., ttl_seconds: _Optional[int] = ..., quota_bytes: _Optional[int] = ..., change_retention_seconds: _Optional[int] = ..., literal_keys: _Optional[bool] = ...) -> None: ...

class CreateTableRequest(_message.Message):
    __slots__ = ("table", "settings", "creation_id")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    CREATION_ID_FIELD_NUMBER: _ClassVar[int]
    table: str
    settings: TableSettings
    creation_id: str
    def __init__(self, table: _Optional[str] = ..., settings: _Optional[_Union[TableSettings, _Mapping]] = ..., creation_id: _Optional[str] = ...) -> None: ...

class CreateTableResponse(_message.Message):
    __slots__ = ("created",)
    CREATED_FIELD_NUMBER: _ClassVar[int]
    created: bool
    def __init__(self, created: _Optional[bool] = ...) -> None: ...

class ListTablesRequest(_message.Message):
    __slots__ = ("table",)
    TABLE_FIELD_NUMBER: _ClassVar[int]
    table: str
    def __init__(self, table: _Optional[str] = ...) -> None: ...

class TableInfo(_message.Message):
    __slots__ = ("name", "id", "ordered", "shards", "replicas", "ready", "reason")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    ORDERED_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    READY_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: int
    ordered: bool
    shards: int
    replicas: int
    ready: bool
    reason: str
    def __init__(self, name: _Optional[str] = ..., id: _Optional[int] = ..., ordered: _Optional[bool] = ..., shards: _Optional[int] = ..., replicas: _Optional[int] = ..., ready: _Optional[bool] = ..., reason: _Optional[str] = ...) -> None: ...

class ListTablesResponse(_message.Message):
    __slots__ = ("tables",)
    TABLES_FIELD_NUMBER: _ClassVar[int]
    tables: _containers.RepeatedCompositeFieldContainer[TableInfo]
    def __init__(self, tables: _Optional[_Iterable[_Union[TableInfo, _Mapping]]] = ...) -> None: ...

class DeleteTableRequest(_message.Message):
    __slots__ = ("table", "table_id", "now")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    TABLE_ID_FIELD_NUMBER: _ClassVar[int]
    NOW_FIELD_NUMBER: _ClassVar[int]
    table: str
    table_id: int
    now: bool
    def __init__(self, table: _Optional[str] = ..., table_id: _Optional[int] = ..., now: _Optional[bool] = ...) -> None: ...

class DeleteTableResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class OpenSnapshotRequest(_message.Message):
    __slots__ = ("tables",)
    TABLES_FIELD_NUMBER: _ClassVar[int]
    tables: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, tables: _Optional[_Iterable[str]] = ...) -> None: ...

class OpenSnapshotResponse(_message.Message):
    __slots__ = ("snapshot",)
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    snapshot: str
    def __init__(self, snapshot: _Optional[str] = ...) -> None: ...

class RenewSnapshotRequest(_message.Message):
    __slots__ = ("snapshot",)
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    snapshot: str
    def __init__(self, snapshot: _Optional[str] = ...) -> None: ...

class RenewSnapshotResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class CloseSnapshotRequest(_message.Message):
    __slots__ = ("snapshot",)
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    snapshot: str
    def __init__(self, snapshot: _Optional[str] = ...) -> None: ...

class CloseSnapshotResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SnapshotGetRequest(_message.Message):
    __slots__ = ("snapshot", "get")
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    snapshot: str
    get: GetRequest
    def __init__(self, snapshot: _Optional[str] = ..., get: _Optional[_Union[GetRequest, _Mapping]] = ...) -> None: ...

class SnapshotMultiGetRequest(_message.Message):
    __slots__ = ("snapshot", "multi_get")
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    MULTI_GET_FIELD_NUMBER: _ClassVar[int]
    snapshot: str
    multi_get: MultiGetRequest
    def __init__(self, snapshot: _Optional[str] = ..., multi_get: _Optional[_Union[MultiGetRequest, _Mapping]] = ...) -> None: ...

class SnapshotScanRequest(_message.Message):
    __slots__ = ("snapshot", "scan")
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    SCAN_FIELD_NUMBER: _ClassVar[int]
    snapshot: str
    scan: ScanRequest
    def __init__(self, snapshot: _Optional[str] = ..., scan: _Optional[_Union[ScanRequest, _Mapping]] = ...) -> None: ...
