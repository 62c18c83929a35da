package io.github.permitd;

/** The local time. Inside the library, all times and durations are milliseconds. Tests bring a clock of their own. */
interface Clock {
    /** A deadline that never passes, or a duration without an end. */
    double NEVER = Double.POSITIVE_INFINITY;

    /** A time before every reading of a clock. */
    double LONG_AGO = Double.NEGATIVE_INFINITY;

    /** Returns the time since an arbitrary origin. Any thread may call it. */
    double now();
}
