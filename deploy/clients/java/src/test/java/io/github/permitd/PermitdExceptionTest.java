package io.github.permitd;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.time.Duration;
import org.junit.jupiter.api.Test;

class PermitdExceptionTest {
    @Test
    void aRefusalKeepsItsFieldsThroughSerializations() throws Exception {
        var refusal = new PermitdException(Message.parse("""
                {"kind": "no_permit", "detail": "spent", "status": 423, "retry_after_ms": 1500}"""));

        PermitdException copy = serialized(serialized(refusal));

        assertEquals("no_permit: spent", copy.getMessage());
        assertEquals(423, copy.status());
        assertEquals(Duration.ofMillis(1500), copy.retryAfter());
    }

    private static PermitdException serialized(PermitdException error) throws Exception {
        var bytes = new ByteArrayOutputStream();
        try (var out = new ObjectOutputStream(bytes)) {
            out.writeObject(error);
        }
        return (PermitdException) new ObjectInputStream(new ByteArrayInputStream(bytes.toByteArray())).readObject();
    }
}
