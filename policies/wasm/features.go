package wasm

// feature names an extension of WebAssembly that permitd does not support. When the parser meets a byte that it does
// not accept, this file finds the extension that defines the byte, so that the error can tell the author what to turn
// off. The feature "" means that no known extension does. The numbers are from the extensions' binary formats.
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
		return "the file is damaged, or not the output of a WebAssembly linker, so build it again"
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

// instructionFeature returns the extension that defines the opcode op. If op is a prefix, subOpcode is the number after
// it.
func instructionFeature(op byte, subOpcode uint32) feature {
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
	case op == prefixBulk && subOpcode >= 15 && subOpcode <= 17:
		return referenceTypes
	case op == prefixBulk && subOpcode >= 19 && subOpcode <= 22:
		return wideArithmetic
	case op == prefixVector && subOpcode >= 0x100 && subOpcode <= 0x113:
		return relaxedSIMD
	case op == prefixBulk && (subOpcode == 0x30 || subOpcode == 0x31),
		op == prefixVector && subOpcode >= 0x120 && subOpcode <= 0x14f:
		return halfPrecision
	}
	return ""
}

// typeFeature returns the extension in which a value type, a table or an entry of the type section can begin with t.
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

// limitsFeature returns the extension that defines the flags of a table's or memory's limits. flags must be above 1.
// The bit of value 1 means that there is a maximum, 2 means shared, 4 means 64-bit addresses, and 8 means a custom page
// size.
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

// constantFeature returns the extension in which a constant expression can have op as its second instruction, where it
// normally ends. An instruction that pushes a second value there belongs to a sum or a product.
func constantFeature(op byte) feature {
	if op == opI32Const || op == opI64Const || op == opGlobalGet {
		return extendedConstants
	}
	return instructionFeature(op, 0)
}
