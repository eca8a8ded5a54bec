package compat

// outdated lists the released tests that may fail on the working tree, each with the reason. Some of
// them depend on a random order, and do not fail every time.
var outdated = map[*release]map[string]string{
	release4: {
		"job.TestSkipAtABoundaryWarns":                "that warning comes with the next run, once the skip is known to have cost one",
		"etcdbackend.TestFullDatabase":                fullEtcd,
		"kubebackend.TestInPod":                       emptyCA,
		"etcdbackend.TestOpenDoesNotWaitForAMinority": lateEndpoint,
		"kubebackend.TestRetryAfter":                  probes,
	},
	release5: {
		"sqlbackend.TestLastConnectionOutlivesItsTimers": "the spare stands in for a refused login, and not for a failed dial",
		"etcdbackend.TestOpenDoesNotWaitForAMinority":    lateEndpoint,
		"kubebackend.TestRetryAfter":                     probes,
	},
	release6: {
		"etcdbackend.TestOpenDoesNotWaitForAMinority": lateEndpoint,
		"kubebackend.TestRetryAfter":                  probes,
	},
}

const fullEtcd = "a full database is an outage, and not a configuration error"

const emptyCA = "a ca.crt that is empty while it is replaced no longer fails a call"

const probes = "an outage's probe also reads once the pause has ended, because a running call may leave before its reply"

const lateEndpoint = "an endpoint causes a warning once it has refused or been silent for a second, and no longer after 0.1 s"
