package undb

import (
	"time"

	"undb.io/sdk-go/internal/pb"
)

// Mutation is one change of one record, for [Table.Write] and [Table.WriteMany].
type Mutation struct {
	key            Key
	op             operation
	value          []byte
	by, initial    int64
	expiry         expiry
	condition      *pb.Condition
	returnPrevious bool
	isLocal        bool
	// mistake describes options that contradict each other.
	mistake string
}

type operation int

const (
	opPut operation = iota + 1
	opDelete
	opIncrement
	opSetExpiry
	opCheck
)

type expiry struct {
	ttlMs, atMs uint64
	never, keep bool
}

// Option changes a mutation. An option that does not apply to its mutation is an [ErrInvalidArgument].
type Option func(*Mutation)

func mutation(m Mutation, options []Option) Mutation {
	for _, option := range options {
		option(&m)
	}
	return m
}

// Put writes a value. Without an option for the expiry, the table's default TTL applies.
func Put(key Key, value []byte, options ...Option) Mutation {
	return mutation(Mutation{key: key, op: opPut, value: value}, options)
}

// Delete removes a record, if there is one.
func Delete(key Key, options ...Option) Mutation {
	return mutation(Mutation{key: key, op: opDelete}, options)
}

// Increment adds to a value that is a decimal integer. [TTL] applies only if it creates the record.
func Increment(key Key, by int64, options ...Option) Mutation {
	return mutation(Mutation{key: key, op: opIncrement, by: by}, options)
}

// SetExpiry changes when an existing record expires. It needs [TTL], [ExpireAt] or [NoExpiry].
func SetExpiry(key Key, options ...Option) Mutation {
	return mutation(Mutation{key: key, op: opSetExpiry}, options)
}

// Check changes nothing, but makes its batch depend on a condition.
func Check(key Key, condition Option) Mutation {
	return mutation(Mutation{key: key, op: opCheck}, []Option{condition})
}

func expiring(e expiry) Option {
	return func(m *Mutation) {
		if m.expiry != (expiry{}) {
			m.mistake = "give only one option for the expiry"
		} else if e == (expiry{}) {
			m.mistake = "a TTL must be at least a millisecond, as in TTL(30*time.Second), and a time of expiry must be after 1970"
		}
		m.expiry = e
	}
}

// TTL makes the record expire this long after the write. It is rounded up to a millisecond. Less than a millisecond is an
// error, because TTL(30) means 30 nanoseconds.
func TTL(ttl time.Duration) Option {
	if ttl < time.Millisecond {
		return expiring(expiry{})
	}
	return expiring(expiry{ttlMs: uint64((ttl - 1).Milliseconds()) + 1})
}

// ExpireAt makes the record expire at a time, by the cluster's clock.
func ExpireAt(at time.Time) Option { return expiring(expiry{atMs: uint64(max(at.UnixMilli(), 0))}) }

// NoExpiry keeps the record until it is deleted, regardless of the table's default TTL.
func NoExpiry() Option { return expiring(expiry{never: true}) }

// KeepTTL makes a put keep the expiry of the record that it replaces.
func KeepTTL() Option { return expiring(expiry{keep: true}) }

func when(condition *pb.Condition) Option {
	return func(m *Mutation) {
		if m.condition != nil {
			m.mistake = "a mutation can have only one condition"
		}
		m.condition = condition
	}
}

// IfAbsent requires that there is no record.
func IfAbsent() Option { return when(&pb.Condition{Want: &pb.Condition_Absent{Absent: &pb.Empty{}}}) }

// IfExists requires that there is a record.
func IfExists() Option { return when(&pb.Condition{Want: &pb.Condition_Present{Present: &pb.Empty{}}}) }

// IfVersion requires that the record has this version. Version 0 requires that there is no record.
func IfVersion(version uint64) Option {
	return when(&pb.Condition{Want: &pb.Condition_Version{Version: version}})
}

// IfValue requires that the record has this value.
func IfValue(value []byte) Option {
	return when(&pb.Condition{Want: &pb.Condition_Value{Value: value}})
}

// ReturnPrevious sets [Result.Previous], or the value in [ConditionError.Current].
func ReturnPrevious() Option { return func(m *Mutation) { m.returnPrevious = true } }

// Initial sets what a missing record counts as in an increment. The default is 0.
func Initial(value int64) Option {
	return func(m *Mutation) {
		if m.initial = value; m.op != opIncrement {
			m.mistake = "only an increment takes Initial"
		}
	}
}

// Locally runs a mutation of an active-active table at the client's own site, even if it depends on the current record.
func Locally() Option { return func(m *Mutation) { m.isLocal = true } }

// Result is what a mutation did.
type Result struct {
	// Version is the record's version after the write, or 0 if there is no record.
	Version uint64
	// Existed reports whether there was a record before the write.
	Existed bool
	// Number is the sum, for an increment.
	Number int64
	// Previous is the record before the write, with [ReturnPrevious].
	Previous *Record
}

// encodedMutation is a mutation that has been checked.
type encodedMutation struct {
	key     Key
	encoded string
	bytes   int
	wire    *pb.Mutation
}

func (m *Mutation) encode(hashed bool) (encodedMutation, error) {
	key, err := m.key.encode(hashed)
	if err != nil {
		return encodedMutation{}, err
	}
	compared := len(m.condition.GetValue())
	if err := checkSize("bytes of a value", max(len(m.value), compared), valueBytesMax); err != nil {
		return encodedMutation{}, err
	}
	wire := &pb.Mutation{Key: []byte(key), Condition: m.condition, ReturnPrevious: m.returnPrevious, IsLocal: m.isLocal}
	switch e := m.expiry; {
	case m.mistake != "":
		err = invalid("%s", m.mistake)
	case m.op == opPut:
		wire.Op = &pb.Mutation_Put{Put: &pb.Put{Value: m.value, TtlMs: e.ttlMs, ExpireAtMs: e.atMs, Never: e.never, KeepTtl: e.keep}}
	case m.op == opIncrement && e == expiry{ttlMs: e.ttlMs}:
		wire.Op = &pb.Mutation_Increment{Increment: &pb.Increment{By: m.by, Initial: m.initial, TtlMs: e.ttlMs}}
	case m.op == opSetExpiry && e != expiry{} && !e.keep:
		wire.Op = &pb.Mutation_SetExpiry{SetExpiry: &pb.SetExpiry{TtlMs: e.ttlMs, ExpireAtMs: e.atMs}}
	case m.op == opSetExpiry:
		err = invalid("SetExpiry needs TTL, ExpireAt or NoExpiry")
	case e != expiry{}:
		err = invalid("an increment takes only TTL, and a delete takes no expiry")
	case m.op == opDelete:
		wire.Op = &pb.Mutation_Delete{Delete: &pb.Delete{}}
	case m.op == opCheck && m.condition != nil:
		wire.Op = &pb.Mutation_Check{Check: &pb.Empty{}}
	default:
		err = invalid("create a mutation with Put, Delete, Increment or SetExpiry, or with Check and a condition")
	}
	return encodedMutation{m.key, key, len(key) + len(m.value) + compared, wire}, err
}
