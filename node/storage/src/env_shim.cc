// A file system for RocksDB that encrypts and authenticates all files. crypto/file.rs describes the format and the
// keys. This code has no access to keys. It splits written data into frames, joins the frames again when RocksDB reads,
// and returns failed authentication as an error status.
//
// RocksDB sees only offsets and sizes of the decrypted content. In a table file, all frames except the last are full,
// so the frame for any offset can be computed. In all other files (logs, manifests, small files), each write ends a
// frame. These files are only read from the beginning, and each write is passed to the operating system immediately.

#include <sys/stat.h>

#include <algorithm>
#include <cstdint>
#include <limits>
#include <memory>
#include <string>

#include "rocksdb/env.h"
#include "rocksdb/file_system.h"
#include "rocksdb/io_status.h"

// Same as in RocksDB's db/c.cc; build.rs checks this. `rocksdb_env_destroy` deletes the struct and `rep`.
struct rocksdb_env_t {
  rocksdb::Env* rep;
  bool is_default;
};

extern "C" {

// Callbacks into Rust. On failure, `open` returns null, and the functions that return int return a value other than 0.
// `new_header` and `open` also write an error message to `reason`, with at most `reason_len` bytes including the NUL
// terminator.
struct rookery_cipher {
  void* context;
  std::size_t header_bytes;
  std::size_t frame_bytes_max;
  std::size_t frame_overhead_bytes;
  int (*new_header)(void* context, const char* name, std::size_t name_len, std::uint8_t* header,
                    std::size_t len, char* reason, std::size_t reason_len);
  void* (*open)(void* context, const char* name, std::size_t name_len, const std::uint8_t* header,
                std::size_t len, char* reason, std::size_t reason_len);
  int (*seal_frame)(const void* file, std::uint64_t offset, std::uint8_t* frame, std::size_t len);
  int (*open_frame)(const void* file, std::uint64_t offset, std::uint8_t* frame, std::size_t len);
  void (*close)(void* file);
  void (*release)(void* context);
};

}  // extern "C"

namespace {

using rocksdb::FileOptions;
using rocksdb::IODebugContext;
using rocksdb::IOOptions;
using rocksdb::IOStatus;
using rocksdb::Slice;

constexpr std::size_t kReasonBytes = 256;
// Encrypted frames are written when this many bytes have accumulated, so that a large write needs no large buffer.
constexpr std::size_t kWriteBytes = 1024 * 1024;

bool IsTable(const std::string& path) {
  return path.size() > 4 && path.compare(path.size() - 4, 4, ".sst") == 0;
}

IOStatus Changed(const std::string& path) {
  return IOStatus::Corruption(path, "its content was changed or damaged");
}

// The cipher of one open file.
class Frames final {
 public:
  Frames(const rookery_cipher& cipher, void* file) : cipher_(cipher), file_(file) {}
  ~Frames() { cipher_.close(file_); }
  Frames(const Frames&) = delete;
  Frames& operator=(const Frames&) = delete;

  bool Seal(std::uint64_t offset, std::string* frame) const {
    auto* bytes = reinterpret_cast<std::uint8_t*>(&(*frame)[0]);
    return cipher_.seal_frame(file_, offset, bytes, frame->size()) == 0;
  }

  bool Open(std::uint64_t offset, char* frame, std::size_t len) const {
    return cipher_.open_frame(file_, offset, reinterpret_cast<std::uint8_t*>(frame), len) == 0;
  }

  std::size_t header_bytes() const { return cipher_.header_bytes; }
  std::size_t bytes_max() const { return cipher_.frame_bytes_max; }
  std::size_t overhead_bytes() const { return cipher_.frame_overhead_bytes; }
  std::size_t content_bytes_max() const { return bytes_max() - overhead_bytes(); }

 private:
  const rookery_cipher cipher_;
  void* const file_;
};

// An append-only file. After a failed write nothing more is written, because sealing an offset twice would reuse a
// nonce.
class WritableFile final : public rocksdb::FSWritableFileOwnerWrapper {
 public:
  WritableFile(std::unique_ptr<rocksdb::FSWritableFile>&& file, std::unique_ptr<Frames>&& frames,
               bool is_table)
      : FSWritableFileOwnerWrapper(std::move(file)),
        frames_(std::move(frames)),
        is_table_(is_table),
        offset_(frames_->header_bytes()) {}

  IOStatus Append(const Slice& data, const IOOptions& options, IODebugContext* dbg) override {
    if (ended_) {
      return IOStatus::NotSupported("unexpected end of file");
    }
    for (Slice left = data; !left.empty();) {
      if (frame_.empty()) {
        frame_.assign(frames_->overhead_bytes(), '\0');
      }
      const std::size_t now = std::min(left.size(), frames_->bytes_max() - frame_.size());
      frame_.append(left.data(), now);
      left.remove_prefix(now);
      if (frame_.size() == frames_->bytes_max()) {
        SealFrame();
      }
      if (sealed_.size() >= kWriteBytes) {
        IOStatus status = Write(options, dbg);
        if (!status.ok()) {
          return status;
        }
      }
    }
    size_ += data.size();
    if (!is_table_) {
      SealFrame();
    }
    return Write(options, dbg);
  }

  IOStatus Append(const Slice& data, const IOOptions& options, const rocksdb::DataVerificationInfo&,
                  IODebugContext* dbg) override {
    return Append(data, options, dbg);
  }

  IOStatus PositionedAppend(const Slice&, std::uint64_t, const IOOptions&, IODebugContext*) override {
    return IOStatus::NotSupported("PositionedAppend");
  }

  IOStatus PositionedAppend(const Slice&, std::uint64_t, const IOOptions&,
                            const rocksdb::DataVerificationInfo&, IODebugContext*) override {
    return IOStatus::NotSupported("PositionedAppend");
  }

  IOStatus Truncate(std::uint64_t, const IOOptions&, IODebugContext*) override {
    return IOStatus::NotSupported("Truncate");
  }

  // May run at the same time as Append, except for table files.
  IOStatus Sync(const IOOptions& options, IODebugContext* dbg) override {
    IOStatus status = EndTable(options, dbg);
    return status.ok() ? target()->Sync(options, dbg) : status;
  }

  IOStatus Fsync(const IOOptions& options, IODebugContext* dbg) override {
    IOStatus status = EndTable(options, dbg);
    return status.ok() ? target()->Fsync(options, dbg) : status;
  }

  IOStatus Close(const IOOptions& options, IODebugContext* dbg) override {
    IOStatus ended = EndTable(options, dbg);
    IOStatus closed = target()->Close(options, dbg);
    return ended.ok() ? closed : ended;
  }

  std::uint64_t GetFileSize(const IOOptions&, IODebugContext*) override { return size_; }

  void PrepareWrite(std::size_t, std::size_t len, const IOOptions& options,
                    IODebugContext* dbg) override {
    // Preallocating a table would take 70 MiB at once, faster than a compaction on a full disk can be cancelled.
    if (!is_table_) {
      target()->PrepareWrite(offset_, len, options, dbg);
    }
  }

  // This is only a hint to the operating system, so it does not matter that the encrypted file is a little longer than
  // its content.
  IOStatus RangeSync(std::uint64_t offset, std::uint64_t len, const IOOptions& options,
                     IODebugContext* dbg) override {
    return target()->RangeSync(frames_->header_bytes() + offset, len, options, dbg);
  }

 private:
  void SealFrame() {
    if (frame_.empty()) {
      return;
    }
    if (!frames_->Seal(offset_, &frame_)) {
      failed_ = true;
    }
    offset_ += frame_.size();
    sealed_ += frame_;
    frame_.clear();
  }

  IOStatus Write(const IOOptions& options, IODebugContext* dbg) {
    if (failed_) {
      ended_ = true;
      return IOStatus::IOError("a frame cannot be sealed");
    }
    if (sealed_.empty()) {
      return IOStatus::OK();
    }
    IOStatus status = target()->Append(sealed_, options, dbg);
    sealed_.clear();
    ended_ = ended_ || !status.ok();
    return status;
  }

  IOStatus EndTable(const IOOptions& options, IODebugContext* dbg) {
    if (!is_table_ || ended_) {
      return IOStatus::OK();
    }
    ended_ = true;
    SealFrame();
    return Write(options, dbg);
  }

  const std::unique_ptr<Frames> frames_;
  const bool is_table_;
  std::uint64_t offset_;    // Offset of the next frame in the file.
  std::uint64_t size_ = 0;  // Size of the content.
  std::string frame_;       // The current frame, not encrypted yet.
  std::string sealed_;      // Encrypted frames, not written yet.
  bool ended_ = false;
  bool failed_ = false;
};

// Reads a file frame by frame. After a power cut, the last frame can be incomplete: the file ends within it, or some of
// its sectors are zeros. The content then ends before this frame. An attacker gains nothing from this rule, because
// truncating the file has the same effect. The sentinel and the manifest record how long logs must be.
class SequentialFile final : public rocksdb::FSSequentialFile {
 public:
  // `frames` is null if the file is empty.
  SequentialFile(std::string path, std::unique_ptr<rocksdb::FSSequentialFile>&& file,
                 std::unique_ptr<Frames>&& frames)
      : path_(std::move(path)),
        file_(std::move(file)),
        frames_(std::move(frames)),
        offset_(frames_ ? frames_->header_bytes() : 0),
        ended_(!frames_) {}

  IOStatus Read(std::size_t len, const IOOptions& options, Slice* result, char* scratch,
                IODebugContext* dbg) override {
    std::uint64_t done = 0;
    IOStatus status = Advance(len, scratch, options, &done, dbg);
    *result = Slice(scratch, status.ok() ? done : 0);
    return status;
  }

  IOStatus Skip(std::uint64_t len) override {
    std::uint64_t done = 0;
    return Advance(len, nullptr, IOOptions(), &done, nullptr);
  }

  // Reads up to `len` bytes and adds the count to `done`. Copies them to `to`, unless it is null.
  IOStatus Advance(std::uint64_t len, char* to, const IOOptions& options, std::uint64_t* done,
                   IODebugContext* dbg) {
    while (*done < len) {
      if (at_ == frame_.size()) {
        IOStatus status = ReadFrame(options, dbg);
        if (!status.ok() || ended_) {
          return status;
        }
      }
      const std::size_t now = std::min<std::uint64_t>(len - *done, frame_.size() - at_);
      if (to != nullptr) {
        std::copy_n(frame_.data() + at_, now, to + *done);
      }
      at_ += now;
      *done += now;
    }
    return IOStatus::OK();
  }

 private:
  IOStatus ReadFrame(const IOOptions& options, IODebugContext* dbg) {
    if (ended_) {
      return IOStatus::OK();
    }
    const std::size_t overhead = frames_->overhead_bytes();
    frame_.resize(frames_->bytes_max());
    std::size_t len = overhead;
    IOStatus status = Fill(0, overhead, options, dbg);
    if (status.ok() && !ended_) {
      std::size_t content = 0;
      for (std::size_t i = 0; i < 4; ++i) {
        content = content << 8 | static_cast<std::uint8_t>(frame_[i]);
      }
      if (frame_.find_first_not_of('\0') >= overhead) {
        return End(IOStatus::OK());
      }
      if (content == 0 || content > frames_->content_bytes_max()) {
        return Changed(path_);
      }
      len += content;
      status = Fill(overhead, content, options, dbg);
    }
    if (!status.ok() || ended_) {
      return status;
    }
    if (!frames_->Open(offset_, &frame_[0], len)) {
      return LacksSector(len) ? End(IOStatus::OK()) : Changed(path_);
    }
    offset_ += len;
    frame_.resize(len);
    at_ = overhead;
    return status;
  }

  // Reads `len` bytes into the frame at position `at`. If the file has fewer bytes left, the content ends here.
  IOStatus Fill(std::size_t at, std::size_t len, const IOOptions& options, IODebugContext* dbg) {
    Slice read;
    IOStatus status = file_->Read(len, options, &read, &frame_[at], dbg);
    if (status.ok() && read.size() == len) {
      if (read.data() != frame_.data() + at) {
        std::copy_n(read.data(), len, &frame_[at]);
      }
      return status;
    }
    return End(status);
  }

  IOStatus End(IOStatus status) {
    ended_ = true;
    frame_.clear();
    at_ = 0;
    return status;
  }

  // Returns true if a disk sector within the encrypted frame contains only zeros. If the frame covers only a part of
  // the last sector, only this part is checked. Real ciphertext is vanishingly unlikely to be all zeros.
  bool LacksSector(std::size_t len) const {
    constexpr std::size_t kSectorBytes = 512;
    constexpr std::size_t kZerosMin = 16;
    for (std::size_t at = (kSectorBytes - offset_ % kSectorBytes) % kSectorBytes; at + kZerosMin <= len;
         at += kSectorBytes) {
      const std::size_t end = std::min(at + kSectorBytes, len);
      const auto is_zero = [](char byte) { return byte == 0; };
      if (std::all_of(frame_.begin() + at, frame_.begin() + end, is_zero)) {
        return true;
      }
    }
    return false;
  }

  const std::string path_;
  const std::unique_ptr<rocksdb::FSSequentialFile> file_;
  const std::unique_ptr<Frames> frames_;
  std::uint64_t offset_;  // Offset of the next frame in the file.
  std::string frame_;     // The current frame, decrypted.
  std::size_t at_ = 0;    // Read position in `frame_`.
  bool ended_;
};

// A table file, which can be read at any offset. RocksDB also opens the manifest with this class, but does not read it.
class RandomAccessFile final : public rocksdb::FSRandomAccessFile {
 public:
  RandomAccessFile(std::string path, std::unique_ptr<rocksdb::FSRandomAccessFile>&& file,
                   std::unique_ptr<Frames>&& frames)
      : path_(std::move(path)), file_(std::move(file)), frames_(std::move(frames)) {}

  IOStatus Read(std::uint64_t offset, std::size_t len, const IOOptions& options, Slice* result,
                char* scratch, IODebugContext* dbg) const override {
    *result = Slice(scratch, 0);
    if (!IsTable(path_)) {
      return IOStatus::NotSupported(path_, "random access is only supported for table files");
    }
    if (len == 0) {
      return IOStatus::OK();
    }
    const std::size_t content = frames_->content_bytes_max();
    const std::size_t frame = frames_->bytes_max();
    const std::uint64_t first = offset / content;
    const std::size_t count = (offset % content + len + content - 1) / content;
    const std::uint64_t begin = frames_->header_bytes() + first * frame;
    std::string raw(count * frame, '\0');
    Slice read;
    IOStatus status = file_->Read(begin, raw.size(), options, &read, &raw[0], dbg);
    if (!status.ok()) {
      return status;
    }
    if (read.data() != raw.data()) {
      std::copy_n(read.data(), read.size(), &raw[0]);
    }
    std::size_t skipped = offset % content;
    std::size_t done = 0;
    for (std::size_t at = 0; at < read.size() && done < len; at += frame) {
      const std::size_t now = std::min(frame, read.size() - at);
      if (!frames_->Open(begin + at, &raw[at], now)) {
        return Changed(path_);
      }
      const std::size_t held = now - frames_->overhead_bytes();
      if (held <= skipped) {
        break;
      }
      const std::size_t copied = std::min(len - done, held - skipped);
      std::copy_n(&raw[at + frames_->overhead_bytes() + skipped], copied, scratch + done);
      done += copied;
      skipped = 0;
    }
    *result = Slice(scratch, done);
    return IOStatus::OK();
  }

  IOStatus Prefetch(std::uint64_t offset, std::size_t len, const IOOptions& options,
                    IODebugContext* dbg) override {
    // Makes a compaction read large pieces into its own buffer. Most blocks span two frames, so reading them one by
    // one would decrypt every frame twice.
    if (options.io_activity == rocksdb::Env::IOActivity::kCompaction) {
      return IOStatus::NotSupported();
    }
    const std::uint64_t first = offset / frames_->content_bytes_max();
    const std::uint64_t begin = frames_->header_bytes() + first * frames_->bytes_max();
    return file_->Prefetch(begin, len + 2 * frames_->bytes_max(), options, dbg);
  }

  void Hint(AccessPattern pattern) override { file_->Hint(pattern); }

 private:
  const std::string path_;
  const std::unique_ptr<rocksdb::FSRandomAccessFile> file_;
  const std::unique_ptr<Frames> frames_;
};

class FileSystem final : public rocksdb::FileSystemWrapper {
 public:
  explicit FileSystem(const rookery_cipher& cipher)
      : FileSystemWrapper(rocksdb::FileSystem::Default()), cipher_(cipher) {}
  ~FileSystem() override { cipher_.release(cipher_.context); }

  const char* Name() const override { return "RookeryFileSystem"; }

  IOStatus NewWritableFile(const std::string& path, const FileOptions& options,
                           std::unique_ptr<rocksdb::FSWritableFile>* result,
                           IODebugContext* dbg) override {
    std::unique_ptr<rocksdb::FSWritableFile> file;
    IOStatus status = target()->NewWritableFile(path, options, &file, dbg);
    if (status.ok()) {
      status = MakePrivate(path);
    }
    if (!status.ok()) {
      return status;
    }
    std::string header(cipher_.header_bytes, '\0');
    const std::string name = NameOf(path);
    char reason[kReasonBytes] = {0};
    if (cipher_.new_header(cipher_.context, name.data(), name.size(),
                           reinterpret_cast<std::uint8_t*>(&header[0]), header.size(), reason,
                           sizeof reason) != 0) {
      return IOStatus::IOError(path, reason);
    }
    std::unique_ptr<Frames> frames;
    status = Open(path, header, &frames);
    if (status.ok()) {
      status = file->Append(header, options.io_options, dbg);
    }
    if (status.ok()) {
      *result = std::make_unique<WritableFile>(std::move(file), std::move(frames), IsTable(path));
    }
    return status;
  }

  IOStatus NewSequentialFile(const std::string& path, const FileOptions& options,
                             std::unique_ptr<rocksdb::FSSequentialFile>* result,
                             IODebugContext* dbg) override {
    std::unique_ptr<SequentialFile> file;
    IOStatus status = OpenSequential(path, options, &file, dbg);
    *result = std::move(file);
    return status;
  }

  IOStatus NewRandomAccessFile(const std::string& path, const FileOptions& options,
                               std::unique_ptr<rocksdb::FSRandomAccessFile>* result,
                               IODebugContext* dbg) override {
    std::unique_ptr<rocksdb::FSRandomAccessFile> file;
    IOStatus status = target()->NewRandomAccessFile(path, options, &file, dbg);
    if (!status.ok()) {
      return status;
    }
    std::string header(cipher_.header_bytes, '\0');
    Slice read;
    status = file->Read(0, header.size(), options.io_options, &read, &header[0], dbg);
    std::unique_ptr<Frames> frames;
    if (status.ok()) {
      status = Open(path, read, &frames);
    }
    if (status.ok()) {
      *result = std::make_unique<RandomAccessFile>(path, std::move(file), std::move(frames));
    }
    return status;
  }

  // Returns the size of the decrypted content.
  IOStatus GetFileSize(const std::string& path, const IOOptions& options, std::uint64_t* size,
                       IODebugContext* dbg) override {
    *size = 0;
    if (!IsTable(path)) {
      std::unique_ptr<SequentialFile> file;
      IOStatus status = OpenSequential(path, FileOptions(), &file, dbg);
      return status.ok() ? file->Advance(std::numeric_limits<std::uint64_t>::max(), nullptr, options,
                                         size, dbg)
                         : status;
    }
    std::uint64_t bytes = 0;
    IOStatus status = target()->GetFileSize(path, options, &bytes, dbg);
    if (status.ok() && bytes > cipher_.header_bytes) {
      bytes -= cipher_.header_bytes;
      const std::uint64_t overhead = cipher_.frame_overhead_bytes;
      const std::uint64_t rest = bytes % cipher_.frame_bytes_max;
      *size = bytes / cipher_.frame_bytes_max * (cipher_.frame_bytes_max - overhead) +
              (rest > overhead ? rest - overhead : 0);
    }
    return status;
  }

  IOStatus LockFile(const std::string& path, const IOOptions& options, rocksdb::FileLock** lock,
                    IODebugContext* dbg) override {
    IOStatus status = target()->LockFile(path, options, lock, dbg);
    return status.ok() ? MakePrivate(path) : status;
  }

  // These operations would write an offset twice or bypass the cipher, so they are not supported.
  IOStatus ReopenWritableFile(const std::string& path, const FileOptions&,
                              std::unique_ptr<rocksdb::FSWritableFile>*, IODebugContext*) override {
    return IOStatus::NotSupported(path, "ReopenWritableFile");
  }
  IOStatus ReuseWritableFile(const std::string& path, const std::string&, const FileOptions&,
                             std::unique_ptr<rocksdb::FSWritableFile>*, IODebugContext*) override {
    return IOStatus::NotSupported(path, "ReuseWritableFile");
  }
  IOStatus NewRandomRWFile(const std::string& path, const FileOptions&,
                           std::unique_ptr<rocksdb::FSRandomRWFile>*, IODebugContext*) override {
    return IOStatus::NotSupported(path, "NewRandomRWFile");
  }
  IOStatus NewMemoryMappedFileBuffer(const std::string& path,
                                     std::unique_ptr<rocksdb::MemoryMappedFileBuffer>*) override {
    return IOStatus::NotSupported(path, "NewMemoryMappedFileBuffer");
  }

  // Only prefetching is supported. Asynchronous reads are not, so reads run in the calling thread.
  void SupportedOps(std::int64_t& supported) override {
    supported = std::int64_t{1} << rocksdb::FSSupportedOps::kFSPrefetch;
  }

 private:
  static std::string NameOf(const std::string& path) {
    return path.substr(path.find_last_of('/') + 1);
  }

  // Restricts access to the owner, because RocksDB creates world-readable files.
  static IOStatus MakePrivate(const std::string& path) {
    return chmod(path.c_str(), S_IRUSR | S_IWUSR) == 0
               ? IOStatus::OK()
               : IOStatus::IOError(path, "its mode cannot be set to 0600");
  }

  IOStatus Open(const std::string& path, const Slice& header, std::unique_ptr<Frames>* frames) const {
    const std::string name = NameOf(path);
    char reason[kReasonBytes] = {0};
    void* file = cipher_.open(cipher_.context, name.data(), name.size(),
                              reinterpret_cast<const std::uint8_t*>(header.data()), header.size(),
                              reason, sizeof reason);
    if (file == nullptr) {
      return IOStatus::Corruption(path, reason);
    }
    *frames = std::make_unique<Frames>(cipher_, file);
    return IOStatus::OK();
  }

  IOStatus OpenSequential(const std::string& path, const FileOptions& options,
                          std::unique_ptr<SequentialFile>* result, IODebugContext* dbg) const {
    std::unique_ptr<rocksdb::FSSequentialFile> file;
    IOStatus status = target()->NewSequentialFile(path, options, &file, dbg);
    if (!status.ok()) {
      return status;
    }
    std::string header(cipher_.header_bytes, '\0');
    Slice read;
    status = file->Read(header.size(), options.io_options, &read, &header[0], dbg);
    std::unique_ptr<Frames> frames;
    if (status.ok() && !read.empty()) {
      status = Open(path, read, &frames);
    }
    if (status.ok()) {
      *result = std::make_unique<SequentialFile>(path, std::move(file), std::move(frames));
    }
    return status;
  }

  const rookery_cipher cipher_;
};

}  // namespace

extern "C" rocksdb_env_t* rookery_encrypting_env(const rookery_cipher* cipher) {
  auto files = std::make_shared<FileSystem>(*cipher);
  return new rocksdb_env_t{rocksdb::NewCompositeEnv(files).release(), false};
}
