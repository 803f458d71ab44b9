import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.Executors;
import mks.v1.KvGrpc;
import mks.v1.KvOuterClass.PutRequest;
import mks.v1.KvOuterClass.WriteOptions;

/**
 * Puts through the connection of docs/clients/java.md, and prints the status of each call. It ends when the file
 * "calls" is removed.
 */
final class Load {
  static final int WORKERS = 8;

  static Status.Code put(KvGrpc.KvBlockingStub store) {
    var options = WriteOptions.newBuilder().setRequestId(Notes.requestId());
    try {
      store.withDeadlineAfter(Long.parseLong(System.getenv("DEADLINE_S")), SECONDS)
          .put(PutRequest.newBuilder().setKey(Notes.NOTES).setOptions(options).build());
      return Status.Code.OK;
    } catch (StatusRuntimeException error) {
      return error.getStatus().getCode();
    }
  }

  public static void main(String[] args) throws Exception {
    var store = KvGrpc.newBlockingStub(Notes.connect(System.getenv("NODES"), "docs/clients/retry-all.json"));
    var workers = Executors.newScheduledThreadPool(WORKERS);
    for (int worker = 0; worker < WORKERS; worker++) {
      workers.scheduleWithFixedDelay(() -> System.out.println(put(store)), 0, 100, MILLISECONDS);
    }
    while (Files.exists(Path.of("calls"))) Thread.sleep(100);
    System.exit(0);
  }
}
