/**
 * Limits the routes, methods and scheduled jobs of a Spring Boot application, on all its instances together. Start with
 * {@link io.github.permitd.spring.Limit}.
 */
package io.github.permitd.spring;
