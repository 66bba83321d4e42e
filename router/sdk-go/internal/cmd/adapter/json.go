package main

import (
	"encoding/json"
	"errors"
	"strings"
	"time"

	undb "undb.io/sdk-go"
)

// data is bytes, which JSON has as one character for each.
type data string

func (d *data) UnmarshalJSON(written []byte) error {
	var characters string
	err := json.Unmarshal(written, &characters)
	*d = data(each([]rune(characters), func(r rune) byte { return byte(r) }))
	return err
}

func text(bytes []byte) string { return string(each(bytes, func(b byte) rune { return rune(b) })) }

type key undb.Key

func (k *key) UnmarshalJSON(written []byte) error {
	var parts [2]data
	if json.Unmarshal(written, &parts) != nil {
		if err := json.Unmarshal(written, &parts[0]); err != nil {
			return err
		}
	}
	*k = key{string(parts[0]), string(parts[1])}
	return nil
}

type request struct {
	ID               uint64
	Op, Table, Name  string
	Snapshot         string
	With             []string
	Key              key
	Keys             []key
	Mutations        []mutation
	Intruder         []mutation
	Steps            []request
	Limit            int
	Span             span
	Cursor           data
	Meta, Reverse    bool
	Pages, Count     int
	KeysOnly         bool   `json:"keys_only"`
	PageSize         int    `json:"page_size"`
	StaleMs          *int64 `json:"stale_ms"`
	FromStart        bool   `json:"from_start"`
	FromMs           int64  `json:"from_ms"`
	Now              bool
	Label            string
	Shards, Replicas int
	TTLMs            int64   `json:"ttl_ms"`
	WaitMs           int64   `json:"wait_ms"`
	IfNotExists      bool    `json:"if_not_exists"`
	LiteralKeys      bool    `json:"literal_keys"`
	AfterUs          []int64 `json:"after_us"`
}

type span struct {
	Prefix      *data
	Between     []key
	Within      []data
	SortBetween []data `json:"sort_between"`
}

func (s span) build() undb.Span {
	switch {
	case s.Between != nil:
		return undb.Between(undb.Key(s.Between[0]), undb.Key(s.Between[1]))
	case s.Within != nil:
		return undb.Within(string(s.Within[0]), string(s.Within[1]))
	case s.SortBetween != nil:
		return undb.SortBetween(string(s.SortBetween[0]), string(s.SortBetween[1]), string(s.SortBetween[2]))
	case s.Prefix != nil:
		return undb.Prefix(string(*s.Prefix))
	}
	return undb.All()
}

type mutation struct {
	Op             string
	Key            key
	Value          data
	Repeat         int
	By, Initial    int64
	TTLMs          int64   `json:"ttl_ms"`
	ExpireAtMs     int64   `json:"expire_at_ms"`
	KeepTTL        bool    `json:"keep_ttl"`
	IfExists       *bool   `json:"if_exists"`
	IfVersion      *uint64 `json:"if_version"`
	IfValue        *data   `json:"if_value"`
	ReturnPrevious bool    `json:"return_previous"`
}

func (m mutation) build() undb.Mutation {
	var options []undb.Option
	add := func(wanted bool, option undb.Option) {
		if wanted {
			options = append(options, option)
		}
	}
	add(m.IfExists != nil && *m.IfExists, undb.IfExists())
	add(m.IfExists != nil && !*m.IfExists, undb.IfAbsent())
	if m.IfVersion != nil {
		add(true, undb.IfVersion(*m.IfVersion))
	}
	if m.IfValue != nil {
		add(true, undb.IfValue([]byte(*m.IfValue)))
	}
	add(m.TTLMs != 0, undb.TTL(milliseconds(m.TTLMs)))
	add(m.ExpireAtMs != 0, undb.ExpireAt(time.UnixMilli(m.ExpireAtMs)))
	add(m.KeepTTL, undb.KeepTTL())
	add(m.Op == "persist", undb.NoExpiry())
	add(m.Initial != 0, undb.Initial(m.Initial))
	add(m.ReturnPrevious, undb.ReturnPrevious())
	k, repeat := undb.Key(m.Key), max(m.Repeat, 1)
	switch m.Op {
	case "put":
		return undb.Put(k, []byte(strings.Repeat(string(m.Value), repeat)), options...)
	case "delete":
		return undb.Delete(undb.Key{Hash: strings.Repeat(k.Hash, repeat), Sort: k.Sort}, options...)
	case "increment":
		return undb.Increment(k, m.By, options...)
	case "check":
		return undb.Check(k, options[0])
	}
	return undb.SetExpiry(k, options...)
}

func showRecord(r *undb.Record) object {
	if r == nil {
		return nil
	}
	return object{
		"key": []string{text([]byte(r.Key.Hash)), text([]byte(r.Key.Sort))}, "value": text(r.Value[:min(len(r.Value), 100)]),
		"length": len(r.Value), "size": r.Size, "version": r.Version, "expire_at_ms": max(r.ExpiresAt.UnixMilli(), 0),
	}
}

func showEvent(e undb.Event) object {
	shown := showRecord(&e.Record)
	shown["type"], shown["coalesced"] = e.Type, e.Coalesced
	return shown
}

func showResult(r undb.Result) object {
	return object{"version": r.Version, "existed": r.Existed, "number": r.Number, "previous": showRecord(r.Previous)}
}

func showOutcome(o undb.Outcome) object {
	if o.Err != nil {
		return showError(o.Err)
	}
	return showResult(o.Result)
}

var errorNames = map[error]string{
	undb.ErrAmbiguous: "AMBIGUOUS", undb.ErrConditionFailed: "CONDITION_FAILED", undb.ErrCursorExpired: "CURSOR_EXPIRED",
	undb.ErrInvalidArgument: "INVALID_ARGUMENT", undb.ErrNotAnInteger: "NOT_AN_INTEGER", undb.ErrNotSupported: "NOT_SUPPORTED",
	undb.ErrOverflow: "OVERFLOW", undb.ErrPermissionDenied: "PERMISSION_DENIED", undb.ErrTableNotFound: "TABLE_NOT_FOUND",
	undb.ErrTooLarge: "TOO_LARGE", undb.ErrUnauthenticated: "UNAUTHENTICATED", undb.ErrUnavailable: "UNAVAILABLE",
	undb.ErrLockLost: "LOCK_LOST", undb.ErrTableExists: "ALREADY_EXISTS", undb.ErrWrongKind: "WRONG_KIND",
	undb.ErrSnapshotExpired: "SNAPSHOT_EXPIRED",
}

func showError(err error) object {
	shown := object{"error": "OTHER", "message": err.Error()}
	for sentinel, name := range errorNames {
		if errors.Is(err, sentinel) {
			shown["error"] = name
		}
	}
	if failed := (*undb.ConditionError)(nil); errors.As(err, &failed) {
		shown["index"], shown["current"] = failed.Index, showRecord(failed.Current)
	}
	return shown
}

func milliseconds(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

func each[A, B any](all []A, convert func(A) B) []B {
	converted := make([]B, len(all))
	for i, one := range all {
		converted[i] = convert(one)
	}
	return converted
}
