package operator

// BalancesAtOnce is for the tests with real servers, which are in package operator_test.
const BalancesAtOnce = balancesAtOnce
