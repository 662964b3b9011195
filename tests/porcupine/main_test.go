package main

import (
	"testing"

	"github.com/anishathalye/porcupine"
)

func TestModelTellsGoodAnswersFromBadOnes(t *testing.T) {
	const before = "l 0 1 2 append a -> ok 0\nl 0 3 4 append b -> unknown\nl 0 5 6 append c -> failed\nl 0 7 8 "
	for last, isGood := range map[string]bool{
		"read 0 -> ok a": true, "read 0 -> ok a b": true, "read 0 -> ok": false, "read 0 -> ok a c": false,
		"append d -> ok 2": true, "append d -> ok 0": false, "append d -> ok 3": false,
		"append-at 0 d -> mismatch 1": true, "append-at 0 d -> ok 1": false, "append-at 1 d -> mismatch 1": false,
	} {
		_, calls, err := parse(before + last)
		if err != nil || porcupine.CheckOperations(model, calls["l"]) != isGood {
			t.Errorf("%s: expected %v; error: %v", last, isGood, err)
		}
	}
}
