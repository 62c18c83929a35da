package io.github.permitd.spring;

import java.util.Map;
import org.springframework.boot.context.properties.ConfigurationProperties;

/**
 * The settings of the client.
 *
 * @param url Servers, as a comma-separated list of host:port or URLs. Default: PERMITD_URL, or http://127.0.0.1:7707.
 * @param token Bearer token.
 * @param headers Headers for a sign-in proxy in front of permitd.
 * @param ca PEM file with the certificates to trust instead of the JVM's trust store.
 */
// Spring would fail to read the variable PERMITD_HEADERS as a map. The library reads that variable itself.
@ConfigurationProperties(prefix = "permitd", ignoreInvalidFields = true)
record PermitdProperties(String url, String token, Map<String, String> headers, String ca) {}
