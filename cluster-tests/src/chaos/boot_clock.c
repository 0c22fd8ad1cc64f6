// A preloaded library that changes the speed of CLOCK_BOOTTIME to BOOT_CLOCK_PERMILLE / 1000.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>

static int (*next)(clockid_t, struct timespec *);
static long long permille = 1000;

__attribute__((constructor)) static void load(void) {
  const char *text = getenv("BOOT_CLOCK_PERMILLE");
  if (text) permille = atoll(text);
  next = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  if (!next) load();  // The constructor of another library may run first.
  int status = next(clock, time);
  if (status == 0 && clock == CLOCK_BOOTTIME) {
    long long nanos = (time->tv_sec * 1000000LL + time->tv_nsec / 1000) * permille;
    time->tv_sec = nanos / 1000000000;
    time->tv_nsec = nanos % 1000000000;
  }
  return status;
}
