// Command porcupine checks histories of transactions for strict serializability.
//
// Its argument is a file with one history per line, in JSON. A transaction is one operation on a map of numbers, so a
// history is strictly serializable exactly if it is linearizable. For each history, the command prints "ok" or one line
// that describes the violation.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

const searchTimeout = time.Minute

type records = map[string]int64

// A history leaves out the transactions that certainly had no effect.
type history struct {
	Initial      records
	Transactions []transaction
}

type transaction struct {
	Label    string
	Called   int64
	Returned *int64            // Nil if the outcome is unknown.
	Reads    map[string]*int64 // Nil stands for an absent record.
	Puts     map[string]*int64 // Nil deletes the record.
	Adds     records
}

func (t transaction) String() string {
	text, _ := json.Marshal(t)
	return string(text)
}

// A transaction with an unknown outcome never returns. It can therefore take effect at any time after its call, or after
// all others, which nobody can tell from having no effect.
func (t transaction) end() int64 {
	if t.Returned == nil {
		return math.MaxInt64
	}
	return *t.Returned
}

// step applies a transaction. It returns false if the transaction cannot have run in this state.
func step(before records, t transaction) (bool, records) {
	for key, read := range t.Reads {
		if value, exists := before[key]; exists != (read != nil) || exists && value != *read {
			// A transaction with an unknown outcome may have ended with a conflict.
			return t.Returned == nil, before
		}
	}
	after := records{}
	maps.Copy(after, before)
	for key, value := range t.Puts {
		if value == nil {
			delete(after, key)
		} else {
			after[key] = *value
		}
	}
	for key, amount := range t.Adds {
		after[key] += amount
	}
	return true, after
}

func check(h history) string {
	model := porcupine.Model{
		Init:  func() any { return h.Initial },
		Step:  func(state, input, _ any) (bool, any) { return step(state.(records), input.(transaction)) },
		Equal: func(a, b any) bool { return maps.Equal(a.(records), b.(records)) },
	}
	operations := make([]porcupine.Operation, len(h.Transactions))
	for i, t := range h.Transactions {
		operations[i] = porcupine.Operation{Input: t, Call: t.Called, Return: t.end()}
	}
	switch result, info := porcupine.CheckOperationsVerbose(model, operations, searchTimeout); result {
	case porcupine.Ok:
		return "ok"
	case porcupine.Illegal:
		return explain(h, info.PartialLinearizations()[0])
	default:
		return fmt.Sprintf("no order of %d transactions was found within %v", len(operations), searchTimeout)
	}
}

// explain names the transaction at which the longest valid order ends.
func explain(h history, orders [][]int) string {
	var longest []int
	for _, order := range orders {
		if len(order) > len(longest) {
			longest = order
		}
	}
	state, isPlaced := h.Initial, map[int]bool{}
	for _, i := range longest {
		_, state = step(state, h.Transactions[i])
		isPlaced[i] = true
	}
	var stuck *transaction
	for i, t := range h.Transactions {
		if !isPlaced[i] && (stuck == nil || t.end() < stuck.end()) {
			stuck = &t
		}
	}
	return fmt.Sprintf("the longest serial order has %d of %d transactions and leaves %v, which does not explain %v",
		len(longest), len(h.Transactions), state, stuck)
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: porcupine FILE")
	}
	file, err := os.Open(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	input := json.NewDecoder(file)
	input.DisallowUnknownFields()
	for input.More() {
		var h history
		if err := input.Decode(&h); err != nil {
			log.Fatal(err)
		}
		fmt.Println(check(h))
	}
}
