module app {
    requires io.github.permitd;
}
