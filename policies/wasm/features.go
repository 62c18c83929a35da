package wasm

// feature names an extension of WebAssembly that Parse refuses, although a module that uses it may be valid. The
// functions of this file take bytes that were refused, and return "" for those that no extension explains.
type feature string

const (
	customPageSizes   feature = "custom page sizes"
	exceptions        feature = "exception handling"
	extendedConstants feature = "extended constant expressions"
	functionRefs      feature = "typed function references"
	garbageCollection feature = "garbage collection"
	halfPrecision     feature = "half-precision floats"
	memory64          feature = "64-bit memory"
	multipleMemories  feature = "multiple memories"
	referenceTypes    feature = "reference types"
	relaxedSIMD       feature = "relaxed SIMD"
	stackSwitching    feature = "stack switching"
	tailCalls         feature = "tail calls"
	threads           feature = "threads and atomics"
	wideArithmetic    feature = "wide arithmetic"
)

func (f feature) hint() string {
	if f == "" {
		return "the file is damaged, or not the output of a WebAssembly linker"
	}
	return "the module uses " + string(f) + ", which permitd does not support: build it without that feature"
}

var (
	// Section 13 and imports of kind 4 are the tags of exceptions.
	sectionFeatures = map[byte]feature{13: exceptions}
	importFeatures  = map[Kind]feature{4: exceptions}
	// Element segments with these flags have expressions instead of indexes.
	elementFeatures = map[uint32]feature{4: referenceTypes, 5: referenceTypes, 6: referenceTypes, 7: referenceTypes}
)

// instructionFeature takes an opcode, and for a prefix the number after it.
func instructionFeature(op byte, number uint32) feature {
	switch op {
	case 0x06, 0x07, 0x08, 0x09, 0x0a, 0x18, 0x19, 0x1f:
		return exceptions
	case 0x12, 0x13:
		return tailCalls
	case 0x14, 0x15, 0xd4, 0xd5, 0xd6:
		return functionRefs
	case 0x1c, 0x25, 0x26, 0xd0, 0xd1, 0xd2:
		return referenceTypes
	case 0xd3, 0xfb:
		return garbageCollection
	case 0xfe:
		return threads
	}
	switch {
	case op == prefixBulk && number >= 15 && number <= 17:
		return referenceTypes
	case op == prefixBulk && number >= 19 && number <= 22:
		return wideArithmetic
	case op == prefixVector && number >= 0x100 && number <= 0x113:
		return relaxedSIMD
	case op == prefixBulk && (number == 0x30 || number == 0x31), op == prefixVector && number >= 0x120 && number <= 0x14f:
		return halfPrecision
	}
	return ""
}

// typeFeature takes the first byte of a value type, of a table, or of an entry of the type section.
func typeFeature(t byte) feature {
	switch t {
	case 0x6f, 0x70:
		return referenceTypes
	case 0x40, 0x63, 0x64:
		return functionRefs
	case 0x69, 0x74:
		return exceptions
	case 0x4e, 0x4f, 0x50, 0x5e, 0x5f, 0x6a, 0x6b, 0x6c, 0x6d, 0x6e, 0x71, 0x72, 0x73:
		return garbageCollection
	case 0x5d:
		return stackSwitching
	}
	return ""
}

// limitsFeature takes the flags of a table or memory: 1 has a maximum, 2 shared, 4 of 64 bits, 8 has a page size.
func limitsFeature(flags byte) feature {
	switch {
	case flags < 4:
		return threads
	case flags < 8:
		return memory64
	case flags < 16:
		return customPageSizes
	}
	return ""
}

// constantFeature takes the second instruction of a constant. A sum or a product has its second operand there.
func constantFeature(op byte) feature {
	if op == 0x41 || op == 0x42 || op == opGlobalGet {
		return extendedConstants
	}
	return instructionFeature(op, 0)
}
