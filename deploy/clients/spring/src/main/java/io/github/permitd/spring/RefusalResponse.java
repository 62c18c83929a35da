package io.github.permitd.spring;

import com.google.gson.JsonObject;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpServletResponseWrapper;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import org.springframework.http.HttpHeaders;
import org.springframework.http.MediaType;
import org.springframework.web.util.WebUtils;

/** Writes the starter's own answer to a refusal: the application's error page for a browser, or else a problem body. */
final class RefusalResponse {
    private static final String ATTRIBUTE = RefusalResponse.class.getName();

    /** Under this name, Spring Security keeps the page to which a login leads. */
    private static final String SAVED_REQUEST = "SPRING_SECURITY_SAVED_REQUEST";

    private RefusalResponse() {}

    /** Answers a request whose response is not committed yet. */
    static void send(RefusedException refusal, HttpServletRequest request, HttpServletResponse response) {
        int status = refusal.getStatusCode().value();
        refusal.getHeaders().forEach((name, values) -> values.forEach(value -> response.addHeader(name, value)));
        try {
            if (String.valueOf(request.getHeader(HttpHeaders.ACCEPT)).startsWith(MediaType.TEXT_HTML_VALUE)) {
                request.setAttribute(ATTRIBUTE, refusal);
                response.sendError(status);
                return;
            }
            var problem = new JsonObject();
            problem.addProperty("status", status);
            problem.addProperty("title", refusal.title());
            response.setStatus(status);
            write(response, MediaType.APPLICATION_PROBLEM_JSON_VALUE, problem.toString());
        } catch (IOException | IllegalStateException _) {
            // The caller has left, or the route has taken the response's writer. The status is set.
        }
    }

    /** Is the servlet filter for error pages. It keeps Spring Security from turning a refusal into a login. */
    static void filterErrorPage(ServletRequest request, ServletResponse response, FilterChain chain)
            throws IOException, ServletException {
        if (!(request.getAttribute(ATTRIBUTE) instanceof RefusedException refusal)) {
            chain.doFilter(request, response);
            return;
        }
        Object savedRequest = WebUtils.getSessionAttribute((HttpServletRequest) request, SAVED_REQUEST);
        chain.doFilter(request, new ErrorPage((HttpServletResponse) response, refusal));
        WebUtils.setSessionAttribute((HttpServletRequest) request, SAVED_REQUEST, savedRequest);
    }

    private static void write(ServletResponse response, String type, String text) throws IOException {
        var out = response.getOutputStream();
        byte[] body = text.getBytes(StandardCharsets.UTF_8);
        response.resetBuffer();
        response.setContentType(type);
        // A route may have announced the length of its download.
        response.setContentLength(body.length);
        out.write(body);
    }

    /** Keeps the refusal's status, and writes a plain page instead of a redirect or another error. */
    private static final class ErrorPage extends HttpServletResponseWrapper {
        private final RefusedException refusal;

        ErrorPage(HttpServletResponse response, RefusedException refusal) {
            super(response);
            this.refusal = refusal;
        }

        @Override
        public void setStatus(int status) {}

        @Override
        public void sendError(int status) throws IOException {
            writePlainPage();
        }

        @Override
        public void sendError(int status, String message) throws IOException {
            writePlainPage();
        }

        @Override
        public void sendRedirect(String location) throws IOException {
            writePlainPage();
        }

        private void writePlainPage() throws IOException {
            write(this, MediaType.TEXT_PLAIN_VALUE, refusal.title());
        }
    }
}
