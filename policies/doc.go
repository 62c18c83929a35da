// Package policies runs the WebAssembly modules that decide how many permits a request takes, or deny it. Everybody who
// may operate permitd may upload one, so every module is treated as hostile. RATIONALE.md explains the decisions.
//
// A semaphore gets its policy through a binding, a setting that names the policy and gives it a configuration. A
// semaphore can also have a list of bindings, which it asks in order (chain.go).
//
// # Writing a policy
//
// guests/ has examples in Go, C, Rust and AssemblyScript, and what each language needs. A module exports its memory as
// "memory", and
//
//	permitd_abi_v1 : () -> ()     never called; it marks the version of the ABI that the module uses
//	evaluate       : (requested, limit, available, waiting i64) -> i64
//	configure      : () -> i32    optional; called once in each instance; 0: the configuration is fine
//	_initialize    : () -> ()     optional; called once in each instance, before anything else
//
// evaluate returns the weight, 1 or more; 0 for no opinion: the request weighs what it asks for; -1 to deny it.
// Anything else is a fault. A weight above the limit is refused like that of any request; one above 10,000 is the
// policy's failure. A module that exports _start is a command, and is refused.
//
// It may import from "permitd_v1":
//
//	attr_get     : (key, key_len, buf, cap i32) -> i32   length of the attribute, -1: there is none;
//	                                                     it is copied only if it fits
//	attrs_all    : (buf, cap i32) -> i32                 all, sorted by key:
//	                                                     u16 key length, u16 value length, key, value, and so on
//	config_get   : (buf, cap i32) -> i32                 the configuration of the binding; also in configure
//	set_reason   : (ptr, len i32) -> ()                  why it decides so, up to 256 bytes
//	set_priority : (i32) -> ()                           instead of the request's; clamped to -100 … 100
//	set_ttl_ms   : (i64) -> ()                           instead of the request's;
//	                                                     clamped to what the semaphore allows, 0: as if not called
//	cost_get     : (budget, len i32) -> i64              the request's cost in a budget;
//	                                                     1 if it declares none
//	set_cost     : (budget, len i32, cost i64) -> ()     instead of the request's estimate, 0 … 2^53;
//	                                                     up to 8 budgets in each call
//	log          : (level, ptr, len i32) -> ()           8 lines in each call, of 512 bytes; also in configure
//	now_ms       : () -> i64                             the time when the call began
//	utc_offset   : (zone, len i32, unix_ms i64) -> i32   seconds by which a zone such as Europe/Paris is ahead of UTC
//	                                                     at that time, -2^31: unknown zone; also in configure
//
// It may also import env.abort and env.console.log (and debug, info, warn, error), for AssemblyScript, and
// wasi_snapshot_preview1, where there are no files, environment, arguments or real randomness, and where the wall clock
// shows the time of now_ms. Standard output and standard error become log lines. If a module traps after a line of
// level 3 that begins with "panicked at " or "panic: ", that line is the text of the fault. Pointers and lengths are
// unsigned, texts are UTF-8.
//
// The server sets the attributes permitd.semaphore, permitd.client, permitd.holder and permitd.request_id. Additions to
// the ABI will be optional imports. A version that breaks it will be permitd_v2, served beside this one.
//
// # How it works
//
// An upload goes through parsing (package wasm), the checks of imports and exports, a compiler in a child process, and
// a trial with a dozen requests. Then the module is stored in the state of the engine, and weighs new requests. Only
// the leader runs policies. A new leader loads the policies that have a binding, and interprets each until it is
// compiled. retention.go decides which versions an upload deletes, and rollback.go to which one a rollback goes.
//
// The built-in policies are modules of guests/c that are embedded in the program instead of stored.
//
// For each request, a worker of the engine calls Host.Weigh (weigh.go). Host.askPolicy finds the runner of the bound
// version (host.go). runner.answer checks the caller's circuit breaker (breaker.go), and takes a pooled instance
// (runner.go). instance.run has wazero call evaluate (instance.go), which may call back into abi.go. A new leader loads
// the bound versions before they are asked for (preload.go).
//
// A Host has policies, and a policy has versions. A runner runs one version, in several instances: each serves one call
// at a time. A runner is closed after its version was replaced and its last call has ended. Each answer goes into the
// decision log (log.go), which Host.Replay can run against another module.
//
// # Invariants
//
// A policy only advises. Host.Weigh runs outside the leader's loop, on copies, and State.Acquire checks its answer
// against the limit. Renewals and releases ask no policy.
// We assume that wazero's sandbox holds.
//
// P1. Each call ends. wazero checks the deadline in each loop. wasm.Module.Interruptible adds checks around calls and
// before bulk instructions, and each import checks too. All tries of a call get TimeoutMax together, and each start of
// an instance gets 2 s. A request waits for modules and slots only during its first 4 s. After 4.5 s, each further
// call or start gets only TimeoutMin, and a timeout becomes FaultOverloaded.
//
// P2. Instances are bounded. linearMemory refuses more than 16 MiB, and tables cannot grow. wazero limits the native
// stack. Each version keeps 64 MiB of idle instances, and has separate slots for its enforced calls, its shadows and
// its starts in the background.
//
// P3. A fault spoils no later call. A failed instance is closed. If it may have leaked, runner.evaluateWithin repeats
// the call in an unused one. Timeouts open the breaker only for one user of one semaphore.
//
// P4. Only the module's own state outlives a call, because call.begin resets the host's. Bindings with the same policy,
// version and configuration share instances, unless their isolation is fresh.
//
// P5. A request is weighed by the binding that it met on arrival, and by a version that was in force since then.
// The engine copies that binding, and drops the answer to a cancelled or resent request. An upload installs its version
// before it returns. Host.leaderChanged is closed before a new leadership serves, and no runner is handed out from then
// until the policies have been read again. A waiter's server resends the decision to the next leader.
// Only the closing time of builtin:hours also applies to waiters, by the current binding (hours.go).
//
// P6. A new leader or one pause gives a correct policy no final fault. While program.awaitsCompiler is set, a timeout
// or TooDeep becomes FaultNotLoaded, and counts for a separate breaker. That breaker stays open after a good probe only
// if its own caller sends more than the interpreter could answer. An enforced call that times out is repeated.
//
// P7. The rewriting keeps the meaning. Its checks leave the stack unchanged, and the module cannot name the added
// global or locals.
//
// P8. A replay asks the same question. The log has every input, and Host.Replay also uses runner.evaluateWithin.
//
// # What is not proved
//
//   - Deadlines use the wall clock, and all policies share the CPU. A correct call still fails if both tries are
//     starved, or if its timeout is so near TimeoutMax that too little is left for the second try.
//   - A proxy can still assume an outage if a failover has used up part of its 5 s, if the leader lacks the CPU time
//     to keep deadlines, or if an upload holds changeMu when Host.catchUp needs it.
//   - A version's slots serve all its semaphores, and all shadows together have shadowCallsMax calls.
//   - Nothing bounds the memory of all versions together.
//   - P5 assumes that a leadership's Done channel is closed by the time that its server has won another election.
//   - A server's next leadership waits for the policy calls of its last one.
//   - A waiter that reconnects is weighed again.
//   - A replay lacks the instance's earlier state and the server's timing.
//
// # Adding a function for policies
//
// Add it to abi.go, to the list above, and to the packages of guests/. Old modules must go on working.
package policies
