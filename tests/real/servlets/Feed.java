import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.InterruptedIOException;
import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.TimeUnit;

/** The gRPC service that both containers serve. A request's message is a decimal number. */
final class Feed {
  static final String HOST = "127.0.0.1";
  static final String CONTENT_TYPE = "application/grpc";

  private Feed() {}

  /**
   * Answers one call. Download returns that many bytes. Subscribe sends a message, is silent for
   * that many seconds, and sends another.
   */
  static void serve(String path, InputStream request, OutputStream reply) throws IOException {
    int number = readNumber(new DataInputStream(request));
    DataOutputStream messages = new DataOutputStream(reply);
    switch (path) {
      case "/feed.Feed/Download" -> send(messages, number);
      case "/feed.Feed/Subscribe" -> {
        send(messages, 1);
        pause(number);
        send(messages, 2);
      }
      default -> throw new IOException("no method " + path);
    }
  }

  private static int readNumber(DataInputStream request) throws IOException {
    if (request.readBoolean()) {
      throw new IOException("the message is compressed");
    }
    int length = request.readInt();
    // Read to the end of the stream, since a container resets one whose request is left unread.
    return Integer.parseInt(new String(request.readAllBytes(), 0, length, StandardCharsets.UTF_8));
  }

  /** Sends a message whose bytes count up modulo a prime, so that a lost frame shows. */
  private static void send(DataOutputStream messages, int length) throws IOException {
    byte[] message = new byte[length];
    for (int index = 0; index < length; index++) {
      message[index] = (byte) (index % 251);
    }
    messages.writeBoolean(false);
    messages.writeInt(length);
    messages.write(message);
    messages.flush();
  }

  private static void pause(int seconds) throws InterruptedIOException {
    try {
      TimeUnit.SECONDS.sleep(seconds);
    } catch (InterruptedException stopping) {
      throw new InterruptedIOException("the container is stopping");
    }
  }
}
