// Judges a history of calls to logs with Porcupine. Shares no code with Quipu.
//
// Each line of the history is one call. Times are nanoseconds of one clock, and values are single words:
//
//	LOG CLIENT BEGIN END append VALUE        -> ok OFFSET | failed | unknown
//	LOG CLIENT BEGIN END append-at END VALUE -> ok OFFSET | failed | unknown | mismatch END
//	LOG CLIENT BEGIN END read FROM           -> ok VALUE…
//
// Exit codes: 0 linearizable, 1 not linearizable, 2 no verdict.
package main

import (
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

const searchLimit = 2 * time.Minute

var line = regexp.MustCompile(`^(\S+) (\d{1,4}) (\d{1,18}) (\d{1,18}) (` +
	`append \S+ -> (?:ok \d+|failed|unknown)|` +
	`append-at \d+ \S+ -> (?:ok \d+|failed|unknown|mismatch \d+)|` +
	`read \d+ -> ok(?: .*)?)$`)

// The state is the list of a log's values. Calls and answers are lists of words.
var model = porcupine.Model{
	Init: func() any { return []string{} },
	Step: func(log, call, answer any) (bool, any) {
		return step(log.([]string), call.([]string), answer.([]string))
	},
	Equal:         func(one, other any) bool { return slices.Equal(one.([]string), other.([]string)) },
	DescribeState: func(log any) string { return fmt.Sprint("end ", len(log.([]string))) },
}

// Says whether a log can give this answer, and returns the log after the call.
func step(log, call, answer []string) (bool, []string) {
	end := int64(len(log))
	switch {
	case call[0] == "read":
		from := number(call[1])
		return from <= end && slices.Equal(log[from:], answer[1:]), log
	case answer[0] == "failed":
		return true, log
	}
	outcome := "mismatch"
	if call[0] == "append" || number(call[1]) == end {
		outcome, log = "ok", append(slices.Clip(log), call[len(call)-1])
	}
	return answer[0] == "unknown" || (answer[0] == outcome && number(answer[1]) == end), log
}

// The pattern has checked the digits. Too many of them give the largest number.
func number(digits string) int64 {
	value, _ := strconv.ParseInt(digits, 10, 64)
	return value
}

// Returns the names of the logs in their order, and the calls of each.
func parse(history string) (logs []string, calls map[string][]porcupine.Operation, err error) {
	calls = map[string][]porcupine.Operation{}
	for at, text := range strings.Split(strings.TrimSpace(history), "\n") {
		fields := line.FindStringSubmatch(text)
		if fields == nil || number(fields[4]) < number(fields[3]) {
			return nil, nil, fmt.Errorf("line %d is %.100q: expected LOG CLIENT BEGIN END CALL -> ANSWER", at+1, text)
		}
		log, end := fields[1], number(fields[4])
		call, answer, _ := strings.Cut(fields[5], " -> ")
		if answer == "unknown" {
			// It may take effect at any later time. After all other calls, that is the same as never.
			end = math.MaxInt64 / 2
		}
		if calls[log] == nil {
			logs = append(logs, log)
		}
		calls[log] = append(calls[log], porcupine.Operation{
			ClientId: int(number(fields[2])), Call: number(fields[3]), Return: end,
			Input: strings.Fields(call), Output: strings.Fields(answer),
		})
	}
	return logs, calls, nil
}

func exitOn(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(2)
	}
}

func main() {
	if len(os.Args) != 2 {
		exitOn(fmt.Errorf("expected one argument: the file of a history"))
	}
	history, err := os.ReadFile(os.Args[1])
	exitOn(err)
	logs, calls, err := parse(string(history))
	exitOn(err)
	status := 0
	for at, log := range logs {
		switch result, search := porcupine.CheckOperationsVerbose(model, calls[log], searchLimit); result {
		case porcupine.Ok:
			fmt.Printf("✓ %s: %d calls are linearizable\n", log, len(calls[log]))
		case porcupine.Illegal:
			page := fmt.Sprintf("%s.%d.html", os.Args[1], at+1)
			exitOn(porcupine.VisualizePath(model, search, page))
			fmt.Printf("✗ %s: no order explains its %d calls; see %s\n", log, len(calls[log]), page)
			status = 1
		default:
			exitOn(fmt.Errorf("%s: no verdict within %v", log, searchLimit))
		}
	}
	os.Exit(status)
}
