package io.github.permitd;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Objects;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * A permitd server for a test, with its data in memory and a free port. It needs the program permitd on the PATH. With
 * JUnit, this field gives each test a new server:
 *
 * <pre>{@code
 * @AutoClose TestServer server = TestServer.start();
 * }</pre>
 */
public final class TestServer implements AutoCloseable {
    private static final Pattern URL = Pattern.compile("http://([\\d.:]+)");

    private final Permitd client;
    private String address = "127.0.0.1:0";
    private Process process;

    private TestServer() {
        serve();
        client = Permitd.create(url());
    }

    /**
     * Starts a server, and returns once it listens.
     *
     * @throws UncheckedIOException if permitd is not on the PATH
     * @throws IllegalStateException if the server ends instead
     */
    public static TestServer start() {
        return new TestServer();
    }

    /** Returns the server's URL. */
    public synchronized String url() {
        return "http://" + address;
    }

    /** Returns a client of the server, which {@link #close} closes. */
    public Permitd client() {
        return client;
    }

    /** Replaces the server with an empty one at the same URL. */
    public synchronized void reset() {
        stop();
        serve();
    }

    /** Closes the client, and stops the server. */
    @Override
    public synchronized void close() {
        client.close();
        stop();
    }

    private void serve() {
        var command = new ProcessBuilder("permitd", "serve", "--data", ":memory:", "--listen", address);
        // These variables could lead the server to a real cluster's nodes.
        command.environment().keySet().removeIf(name -> name.startsWith("PERMITD_"));
        try {
            process = command.redirectError(ProcessBuilder.Redirect.INHERIT).start();
            Matcher url = URL.matcher(Objects.toString(process.inputReader().readLine(), ""));
            if (!url.find()) {
                stop();
                throw new IllegalStateException("permitd serve did not start; its standard error says why");
            }
            address = url.group(1);
        } catch (IOException e) {
            throw new UncheckedIOException("a TestServer needs the program permitd on the PATH", e);
        }
    }

    private void stop() {
        process.destroyForcibly().onExit().join();
    }
}
