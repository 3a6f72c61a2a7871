// Package alarm sleeps for fractions of a millisecond, which time.Sleep rounds up in an idle program.
package alarm

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// An Alarm serves one goroutine at a time.
type Alarm struct {
	descriptor int
	file       *os.File
}

// New returns an alarm, which must be closed.
func New() (*Alarm, error) {
	descriptor, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return &Alarm{descriptor, os.NewFile(uintptr(descriptor), "timer")}, nil
}

// SleepUntil returns at once if the moment has passed. It panics if the alarm is closed.
func (a *Alarm) SleepUntil(moment time.Time) {
	left := time.Until(moment)
	if left <= 0 {
		return
	}
	err := unix.TimerfdSettime(a.descriptor, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(left))}, nil)
	if err == nil {
		_, err = a.file.Read(make([]byte, 8))
	}
	if err != nil {
		panic(err)
	}
}

// Close releases the timer.
func (a *Alarm) Close() error { return a.file.Close() }
