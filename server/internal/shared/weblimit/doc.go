// Package weblimit has what the limiter, the middleware and the proxy share in order to limit an HTTP request.
package weblimit
