// Prints random regular expressions and texts with Go's results, for compare.c.
//
//	go run cases.go SEED COUNT
//
// A case is a pattern, a text and a result. Each of them ends with a zero byte.
package main

import (
	"bufio"
	"fmt"
	"log"
	"math/rand"
	"os"
	"regexp"
	"strings"
)

const groupCount = 6 // GROUPS in compare.c

var (
	atoms = strings.Fields(`a a a b b k S - . . é \. \n \x61 \141 \x{e9} \Qa.\E \d \D \w \W \s \S
		[ab] [^a] [a-k] [^\W1] [\w-.] []a] [[:alpha:]] [[:^lower:]1] [^[:space:]é] ^ $ \A \z \b \B`)
	openings = strings.Fields(`( ( ( (?: (?: (?i: (?s: (?m: (?U: (?-i: ((?i)`)
	repeats  = strings.Fields(`* * + + ? *? +? ?? {0} {1} {2} {0,} {2,} {0,2} {1,3} {1,2}? {1,}?`)
	// These fragments make most patterns invalid.
	strays = strings.Fields(`( ) [ ] { } {, {01} {2,1} {1001} * \ \8 \x{ (? (?-) [b-a] [[:x:]] |`)
	// The last three are the Kelvin sign, the long s and a byte that is not UTF-8.
	letters = strings.Split("a,a,a,a,b,b,A,K,s,1,-,., ,\n,\v,é,\u212a,\u017f,\xff", ",")
)

var random *rand.Rand

func pick(choices []string) string {
	return choices[random.Intn(len(choices))]
}

func makePattern(depth int) string {
	pattern := ""
	for count := random.Intn(4); count > 0; count-- {
		switch kind := random.Intn(100); {
		case kind < 2:
			pattern += pick(strays)
		case kind < 45 && depth > 0:
			pattern += pick(openings) + makePattern(depth-1) + ")"
		default:
			pattern += pick(atoms)
		}
		if random.Intn(2) == 0 {
			pattern += pick(repeats)
		}
		if random.Intn(6) == 0 {
			pattern += "|"
		}
	}
	return pattern
}

// result returns "invalid", "no match", or the match and its first groups, each followed by "|".
func result(pattern, text string) string {
	compiled, err := regexp.Compile(pattern)
	if err != nil {
		return "invalid"
	}
	found := compiled.FindStringSubmatch(text)
	if found == nil {
		return "no match"
	}
	groups := make([]string, groupCount)
	copy(groups, found)
	return strings.Join(groups, "|") + "|"
}

func main() {
	var seed, count int64
	if _, err := fmt.Sscan(strings.Join(os.Args[1:], " "), &seed, &count); err != nil {
		log.Fatal("usage: go run cases.go SEED COUNT")
	}
	random = rand.New(rand.NewSource(seed))
	out := bufio.NewWriter(os.Stdout)
	defer out.Flush()
	for ; count > 0; count-- {
		pattern, text := makePattern(3), ""
		for size := random.Intn(9); size > 0; size-- {
			text += pick(letters)
		}
		fmt.Fprintf(out, "%s\x00%s\x00%s\x00", pattern, text, result(pattern, text))
	}
}
