package usage

import "testing"

func TestAnErrorsCodeAndMessageTogetherGiveItsCause(t *testing.T) {
	const tokenLimit = `"message":"See https://www.alibabacloud.com/help/en/model-studio/error-code#token-limit"`
	for fields, want := range map[string]Cause{
		`"type":"rate_limit_error","details":{"error_code":"contract_spend_limit_reached"}`:            CauseCaller,
		`"type":"rate_limit_error","details":{"error_code":"linked_organization_spend_limit_reached"}`: CauseCaller,
		`"type":"rate_limit_error","details":{"error_code":"ramp_limit_exceeded"}`:                     CauseLoad,

		tokenLimit + `,"code":"insufficient_quota"`:    CauseLoad,
		`"code":"insufficient_quota",` + tokenLimit:    CauseLoad,
		`"type":"invalid_request_error",` + tokenLimit: CauseNone,
	} {
		if got, _ := ReadError([]byte(`{"error":{` + fields + `}}`)); got != want {
			t.Errorf("%s: got the cause %d, want %d", fields, got, want)
		}
	}
}
