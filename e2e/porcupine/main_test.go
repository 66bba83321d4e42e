package main

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestAnomaliesAreFoundAndUnknownOutcomesAreAllowed(t *testing.T) {
	const unknown = `{"called": 1, "returned": null, "adds": {"a": -1, "b": 1}}`
	const absent = `{"called": 2, "returned": 3, "reads": {"a": null, "b": null}}`
	const present = `{"called": 4, "returned": 5, "reads": {"a": -1, "b": 1}}`
	for _, test := range []struct {
		name         string
		isValid      bool
		transactions []string
	}{
		{"an unknown commit has no effect", true, []string{unknown, absent}},
		{"an unknown commit takes effect late", true, []string{unknown, absent, present}},
		{"an unknown commit has a conflict", true, []string{
			`{"called": 1, "returned": null, "reads": {"c": 7}, "puts": {"a": 1}}`, absent}},
		{"an unknown commit ignores a conflict", false, []string{
			`{"called": 1, "returned": null, "reads": {"c": 7}, "puts": {"a": -1, "b": 1}}`, present}},
		{"a commit is undone", false, []string{unknown, present, `{"called": 6, "returned": 7, "reads": {"a": null}}`}},
		{"a commit is applied twice", false, []string{unknown, `{"called": 2, "returned": 3, "reads": {"a": -2, "b": 2}}`}},
		{"a read is torn", false, []string{unknown, `{"called": 2, "returned": 3, "reads": {"a": -1, "b": null}}`}},
		{"a read is stale", false, []string{`{"called": 0, "returned": 1, "puts": {"a": 1}}`, absent}},
		{"write skew", false, []string{
			`{"called": 1, "returned": 9, "reads": {"a": null, "b": null}, "puts": {"a": 1}}`,
			`{"called": 1, "returned": 9, "reads": {"a": null, "b": null}, "puts": {"b": 1}}`}},
	} {
		var h history
		if err := json.Unmarshal([]byte(`{"transactions": [`+strings.Join(test.transactions, ",")+`]}`), &h); err != nil {
			t.Fatal(err)
		}
		if verdict := check(h); (verdict == "ok") != test.isValid {
			t.Errorf("%s: %s", test.name, verdict)
		}
	}
}
