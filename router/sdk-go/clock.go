package undb

import (
	"sync/atomic"
	"time"
)

// A reported time that is earlier by less than this was only delayed on its way.
const reportDelayMsMax = 200

var processStart = time.Now()

// monotonic returns the time since the process started.
func monotonic() time.Duration { return time.Since(processStart) }

// clusterClock follows the time that leaders report, so that request ids do not depend on this machine's wall clock.
type clusterClock struct {
	// offsetMs is the cluster's time minus the monotonic time, or 0 before the first report.
	offsetMs atomic.Int64
}

func (c *clusterClock) observe(nowMs uint64) {
	if nowMs == 0 {
		return
	}
	offset, known := int64(nowMs)-monotonic().Milliseconds(), c.offsetMs.Load()
	if offset > known || known-offset >= reportDelayMsMax {
		c.offsetMs.Store(offset)
	}
}

func (c *clusterClock) nowMs() uint64 {
	if offset := c.offsetMs.Load(); offset != 0 {
		return uint64(offset + monotonic().Milliseconds())
	}
	return uint64(time.Now().UnixMilli())
}
