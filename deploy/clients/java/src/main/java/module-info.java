/**
 * The Java client of permitd. It takes permits of counting semaphores from a server. Start with
 * {@link io.github.permitd.Permitd}.
 */
module io.github.permitd {
    requires com.google.gson;
    requires java.net.http;

    exports io.github.permitd;
}
