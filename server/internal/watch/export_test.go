package watch

// The tests with real servers are in package watch_test, and need these limits.
const (
	TopicEvery   = topicEvery
	OwnPollsMax  = ownPollsMax
	OwnReadsMax  = ownReadsMax
	EndTolerance = endTolerance
)
