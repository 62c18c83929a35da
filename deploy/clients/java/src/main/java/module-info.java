/** Takes permits of counting semaphores from a permitd server. Start with {@link io.github.permitd.Permitd}. */
module io.github.permitd {
    requires com.google.gson;
    requires java.net.http;

    exports io.github.permitd;
}
