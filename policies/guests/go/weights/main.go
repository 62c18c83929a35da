//go:build wasip1

// This policy weighs a request by one of its attributes. The configuration has a factor for each value:
//
//	attribute tier
//	gold 1
//	silver 2
//	* 4
//
// A request weighs the permits that it asks for times its factor, and the factor 0 denies it. The line * is for all
// other values, and for requests without the attribute. If that line is missing, such requests weigh what they ask for.
package main

import (
	"github.com/permitd/permitd/policies/guests/go/permitd"
	"github.com/permitd/permitd/policies/guests/go/table"
)

var factors table.Table

func main() {}

//go:wasmexport configure
func configure() int32 {
	var err error
	if factors, err = table.Parse(permitd.Config(), nil); err != nil {
		permitd.Log(permitd.Error, err.Error())
		return 1
	}
	return 0
}

//go:wasmexport evaluate
func evaluate(requested, limit, available, waiting int64) int64 {
	value, _ := permitd.Attribute(factors.Attribute)
	factor, there := factors.Find(value)
	switch {
	case !there:
		return permitd.NoOpinion
	case factor == 0:
		return permitd.Deny("not admitted")
	}
	return int64(factor) * requested
}
